"""`ironkv cluster` and start_cluster.sh: a cluster on this machine, for development.

Apart from sharded clusters and the health checks, this package needs only the standard library. So `status`
and `stop` work before anything is installed.

    start_cluster   the subcommands and their arguments
    directory       the files of a cluster: find, create, read, lock
    ports           the ports of a new cluster
    lifecycle       start and stop the nodes and the proxy
    sharding        form, add and retire shards
    status          the table of the nodes
    smoke_test      the checks of `test`
"""
