"""Queues in a running node: `watch` samples them, with the help of `waited_keys`, and `part` reports them.

`drain` decides about their requests while the node is short of memory or disk space.
"""
