"""The administrative commands, with which clients inspect and control one node and its connections.

These commands work without a leader, and do not go through the Raft log. The exception is a CONFIG SET of a
setting that all nodes share. The files can be read in any order:

    connection_commands   HELLO, AUTH, SELECT, RESET, and CLIENT for the caller's own connection
    no_touch              CLIENT NO-TOUCH
    client_list           CLIENT LIST, KILL and UNBLOCK
    config                CONFIG, with CONFIG REWRITE in `config_rewrite`
    info                  INFO, with facts about the machine in `host_info`; other features add their fields
    slowlog               SLOWLOG and COMMANDLOG
    flush_log             writes a log message for each FLUSHALL and FLUSHDB
    latency               LATENCY
    snapshots             SAVE, BGSAVE and backups
    sync                  SYNC, for `redis-cli --rdb`, with the transfer in `rdb_transfer`
    shutdown              SHUTDOWN and FAILOVER
    debug                 DEBUG
"""
