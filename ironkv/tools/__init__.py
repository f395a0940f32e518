"""Tools for a running cluster: start, inspect, check and change it.

They use a node like any other client, through its socket and its process. So a broken node cannot break the
tool that has to report it. `start_cluster` and the modules it imports need only the standard library: its
`status` works before anything is installed.

    processes         process identity, signals, and free ports
    nodes             one node from outside: its settings, its process, its INFO fields
    cluster           several nodes: find the leader, wait for a condition
    start_cluster     the commands of start_cluster.sh and `ironkv-cluster`
    smoke_test        `start_cluster.sh test`
    workload          writers that record acknowledged writes, and the check that none is missing
    import_rdb        `ironkv-import`
    ctl               `ironkv-ctl`
    command_overview  writes docs/reference/commands.md
"""
