"""Chooses the shards for a client's requests. In a cluster without shards, all go to the one leader.

Read the files in this order:

    router          decides which shards get the next requests in a client's queue
    backends        holds the client's connection to each shard, and moves a transaction to the right shard
    wave            sends requests to several shards in parallel, and puts the replies in order
    gathered_reply  combines the replies of several shards into one, for example for MGET

This package may import the other files of `client`, and whatever `client` may import, but not `pubsub`.
"""
