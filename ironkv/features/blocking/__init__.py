"""Blocking commands, which wait for an element to pop (BLPOP) or for stream entries (XREAD BLOCK).

Each popped element goes to exactly one client, and clients are served in the order in which they began to
wait.

Read `blocking` first, then `waiter`, `waiter_queue`, `pacing`, `claims` and `silent_receivers`.
"""
