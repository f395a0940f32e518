"""Subcommands that talk to a running cluster.

They use a node as any client does, through its socket, so a broken node cannot break the tool that has to
report it. They get the list of members from one node, and then query all members on their client ports.

    connection      the options that name a node and a login
    node_status     the state of every node, queried at the same time
    status          a live table of the nodes
    doctor          the findings of `ironkv.admin.diagnosis`, and a measurement of a disk (`disk`)
    members         list, add, remove and promote members; transfer leadership
    shards          show and change shards (`shard_changes`, `shard_plan`, `shard_checks`)
    snapshot        take snapshots now
    backup          write a backup file, or verify one (`backup_shards`)
    import_rdb      send the keys of a Redis file to the leader (`import_target`)
    migrate         take over a running Redis (`scan_source`, `source_fence`, `migrate_shards`,
                    `redis_cluster`)
"""
