"""Administration: the commands by which clients inspect and control one node and its connections.

They work without a leader and are not logged. The exception is a CONFIG SET of a setting that all nodes
share. Each module stands alone:
    connection_commands
                 HELLO, AUTH, SELECT, RESET, and CLIENT for the caller's own connection (with `no_touch`)
    client_list  CLIENT LIST, KILL and UNBLOCK
    config       CONFIG (with `config_rewrite`)
    info         INFO (with `host_info`); other features add their fields
    slowlog      SLOWLOG and COMMANDLOG
    flush_log    a line in the log for each FLUSHALL and FLUSHDB
    latency      LATENCY
    snapshots    SAVE, BGSAVE and backups
    sync         SYNC, for `redis-cli --rdb` (with `rdb_transfer`)
    shutdown     SHUTDOWN and FAILOVER
    debug        DEBUG
"""
