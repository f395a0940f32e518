"""Transactions: MULTI, EXEC and WATCH.

A transaction is atomic because it is stored in a single Raft log entry, and is applied as one unit. WATCH
cannot miss a write that is still being replicated: if such a write might touch a watched key, the leader
waits until it is applied, and only then checks the watched keys.

Read `queue` (a client's state between MULTI and EXEC) first, then `transactions` (EXEC), `parts` (the
commands that are not logged) and `watched_keys`.
"""
