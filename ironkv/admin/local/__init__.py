"""Nodes on this machine, seen from outside: for `ironkv cluster` and `ironkv.testing`.

They are used through their sockets and their processes, and with the standard library alone.

    processes   process identity, signals, and free ports
    background  start and stop a program that has a log and a pid file
    nodes       one node: its settings, its INFO fields
    proxy       a proxy in front of such nodes
    cluster     several nodes: find the leader, wait for a condition
"""
