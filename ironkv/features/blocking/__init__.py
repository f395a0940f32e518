"""Blocking commands: clients that wait for elements to pop (BLPOP) or for stream entries (XREAD BLOCK).

An element goes to exactly one client, and clients are served in the order in which they began to wait.

Read `blocking`, then `waiter`, `waiter_queue`, `pacing` and `claims`.
"""
