"""Migration from a running Redis: the leader acts as a replica of the source, and logs what it receives.

A part of the source's stream is acknowledged only once it is committed, so a new leader continues where the
old one has stopped. See docs/decisions/0027-migration.md.

    importer   the feature: starts the connection on the leader, logs its parts, and reports the progress
    source     the connection to the source, in a thread: handshake, transfer of all keys, stream
    stream     the source's replication stream, divided into parts that are applied as a whole
    memory     the memory that a part of the stream may need

The state is `state.tables.migration`. `state.commands.admin.follow` holds the commands and applies the parts.
"""
