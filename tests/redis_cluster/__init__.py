"""A real Redis Cluster as the oracle of our shards.

Both have two shards with the same slots, and each shard has a primary and a replica. Each case sends the same
requests to the corresponding node of both, and compares the replies, redirections included.

    sides        the two clusters
    cases        random requests for each command: plain, in transactions and in scripts
    differences  what differs on purpose. ironkv/modules/shards/README.md lists the same
    comparison   runs the cases

`python -m tests.redis_cluster` is the long form of `test_oracle`.
"""
