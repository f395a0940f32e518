"""Subcommands that talk to a running cluster.

They connect like any Redis client, so they can still report on a node that hangs. They get the list of
members from one node, and then query all members on their client ports.

    connection_options   the options and environment variables that name the nodes and a login
    node_queries         the state of every node, queried at the same time (`shard_queries` for all shards)
    status               a live table of the nodes
    doctor               the findings of `ironkv.admin.diagnosis`, and a measurement of a disk (`disk`)
    members              list, add, remove and promote members; transfer leadership
    settings             show and change the settings
    snapshot             take snapshots now

Commands that need the leader use `admin.client.cluster_client`. A cluster without shards counts as one shard.
"""
