"""Client-side caching: CLIENT TRACKING tells clients when keys that they may have cached change.

A client receives the invalidation of a key no later than the first reply that reflects the change. Read
`tracking`, which holds the table of tracked keys, and then `tracked_client` and `mode`.
"""
