"""Nodes on this machine, seen from outside: for `ironkv cluster` and `ironkv.testing`.

They are used through their sockets and their processes, and with the standard library alone.

    processes   process identity, signals, and free ports
    nodes       one node: its settings, its process, its INFO fields
    cluster     several nodes: find the leader, wait for a condition
"""
