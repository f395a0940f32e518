"""Transactions: MULTI, EXEC and WATCH.

A transaction is one item of the log, so nothing can divide it. WATCH misses no change, because the leader
checks the watched keys only after all earlier entries are applied.

Read `queue` (the state between MULTI and EXEC), `transactions` (EXEC), then `watched_keys`.
"""
