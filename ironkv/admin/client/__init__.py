"""A small blocking Redis client, for the tools and for `--join`.

Guarantees
    A connection never repeats a command, so its caller always knows whether a write may have been sent. The
    client of a cluster repeats a command only if nothing was done, or if the caller says that this is safe.
    It never sends a command to a third leader. All but `shards` and `source_indexes` work without installed
    packages.

Reading order
    connection       one connection: requests and replies
    access           the address of a node, the password and TLS
    outcomes         what an error says about its command: nothing done, unknown, or final
    cluster_client   finds the leader, and continues after a failover
    shards           the status of a sharded cluster, and the steps that make a cluster a shard
    sentinels        asks Redis Sentinel for the primary, for a migration
    source_indexes   asks a Redis server for its search indexes, for a migration or an import
    change_feeds     the rules of change feeds, and a reader that notices gaps

docs/decisions/0047-one-client-of-a-cluster.md gives the reasons.
"""
