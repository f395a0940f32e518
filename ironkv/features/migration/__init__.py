"""Migration from Redis: the leader imports the data of a running Redis server, and then follows its writes.

A part of the source's stream is acknowledged only once it is committed, so a new leader continues where the
old one has stopped.

Read `importer`, the feature, then `ironkv.migration`, which speaks the protocol of the source.
"""
