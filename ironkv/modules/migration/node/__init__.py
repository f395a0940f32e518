"""Live migration from Redis: the leader connects to Redis as a replica, and logs what it receives.

The Redis server (the *source*) first sends all its keys (the *transfer*, or full sync), and then every write
(the *stream*). The leader divides both into *parts*, and logs each part as one entry. The entry also records
the replication offset, so a new leader continues exactly where the old one stopped. The migration ends with
the *switch*, when the cluster starts to accept writes itself. See DESIGN.md.

    part                   connects this module to a node; `metrics` has the Prometheus metrics
    importer               connects to the source on the leader, logs the parts, and reports progress
    source                 the replication connection, in a thread: handshake, transfer and stream
    stream                 divides the replication stream into parts
    memory                 estimates the memory that a part of the stream needs
    read_gate              rejects reads while the keys are incomplete, or the source is unreachable
    relay_leases           lets proxies pass requests to the source, and makes the switch wait for them
    sentinel_connections   keeps the source's Sentinels from promoting or reconfiguring a node

The replicated state is in `modules.migration.state.migration`. `modules.migration.commands.follow` has the
command IRONKV FOLLOW, and applies the parts.
"""
