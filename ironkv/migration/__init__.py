"""Migration from a running Redis: the leader acts as a replica of the source, and logs what it receives.

    stream     the source's replication stream, divided into parts that are applied as a whole
    memory     the memory that a part of the stream may need
    source     the connection to the source, in a thread: handshake, transfer of all keys, stream

`features.migration` starts the connection on the leader, logs its parts, and reports the progress. The state
is `keyspace.migration`. `commands.admin.follow` holds the commands and applies the parts.
See docs/decisions/0027-migration.md.
"""
