"""Tracking: client-side caching (CLIENT TRACKING).

A client gets the invalidation of a key no later than the first reply that contains its change.

Read `tracking`, which has the table of keys, then `tracked_client` and `mode`.
"""
