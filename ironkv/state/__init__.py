"""The replicated state, and the code that every replica runs to compute this state from the Raft log.

Applying the same log entries must give the same state on every replica, down to the encodings of values and
the order of keys. So this package never reads a clock, never uses the disk or the network, and never waits.

Subpackages, in reading order
    keyspace   the databases, their format in a snapshot, and the copy-on-write views on which scripts run
    types      the data types, such as lists and hashes
    tables     the replicated state outside the keys, such as users and cached scripts
    commands   the command table, and one handler for each Redis command
    machine    the state machine, which applies a log entry
    lua        the sandbox of EVAL and FCALL
    rdb        the RDB file format of Redis, and DUMP payloads

Files that several subpackages use
    slots          maps a key to its hash slot
    slot_ranges    represents sets of hash slots
    import_limit   limits the memory that keys from other shards may fill
    expiry         orders keys by their expiry times
    integers       recognizes the strings that Redis stores as numbers
    hash_keys      prevents clients from causing hash collisions in a dict
"""
