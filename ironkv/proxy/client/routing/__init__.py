"""The choice of shards for a client's requests. In a cluster without shards, there is nothing to choose.

Reading order
    router          says which shards get the first requests of a queue
    backends        holds the client's backend at each shard, and takes a transaction to the owner of its slot
    wave            sends requests to several shards at once, and puts the replies in order
    gathered_reply  makes one reply out of the replies of several shards, for example for MGET

This package may import the other files of `client`, and whatever `client` may import, but not `pubsub`.
"""
