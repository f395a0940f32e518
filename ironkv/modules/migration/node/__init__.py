"""Migration from a running Redis: the leader acts as a replica of the source, and logs what it receives.

The source first sends all its keys (the *transfer*), and then every write (the *stream*). The leader divides
both into *parts*, and logs each part as one entry. The entry also records the position in the stream, so a
new leader continues exactly where the old one stopped. See DESIGN.md.

    part                   builds the features; `metrics` serves the HTTP port
    importer               the feature: opens the link on the leader, logs its parts, and reports the progress
    source                 the link to the source, in a thread: handshake, transfer and stream
    stream                 divides the replication stream into parts
    memory                 estimates the memory that a part of the stream needs
    read_gate              refuses reads while the keys are incomplete, or the source is lost
    relay_leases           lets proxies relay to the source, and makes the switch wait for them
    sentinel_connections   keeps these Sentinels from promoting or changing a node

The replicated state is `modules.migration.state.migration`. `modules.migration.commands.follow` has the
command IRONKV FOLLOW, and applies the parts.
"""
