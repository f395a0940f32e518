"""`ironkv cluster` and start_cluster.sh: a cluster on this machine, for development.

This package needs only the standard library, so `status` and `stop` work before anything is installed.

    start_cluster   start, stop, restart, status, test, logs
    smoke_test      the checks of `test`
"""
