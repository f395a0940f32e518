"""A small blocking Redis client, for the tools and for `--join`.

Guarantees
    A connection never repeats a command, so its caller always knows whether a write may have been sent. The
    client of a cluster repeats a command only if the command was not executed, or if the caller says that
    running it twice is safe. A command may itself crash the leader, so after two leaders have failed while
    running it, the client does not send it to a third.

All files except `shard_status` need only the standard library.

Reading order
    connection       one connection: requests and replies
    access           the address of a node, the password and TLS
    endpoints        chooses one of several nodes that the operator has listed
    outcomes         classifies errors by whether the failed command may be sent again
    cluster_client   finds the leader, and continues after a failover
    founding         creates a new cluster from empty nodes
    snapshot_wait    waits for a snapshot as long as it makes progress
    shard_status     the shards of a cluster, as one node knows them
"""
