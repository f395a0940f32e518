"""Subcommands that talk to a running cluster.

They use a node as any client does, through its socket, so a broken node cannot break the tool that has to
report it. They get the list of members from one node, and then query all members on their client ports.

    connection_options   the options and environment variables that name the nodes and a login
    node_queries         the state of every node, queried at the same time (`shard_queries` for all shards)
    status               a live table of the nodes
    doctor               the findings of `ironkv.admin.diagnosis`, and a measurement of a disk (`disk`)
    members              list, add, remove and promote members; transfer leadership
    snapshot             take snapshots now

Whatever needs a leader uses `admin.client.cluster_client`. A cluster without shards counts as one shard.
"""
