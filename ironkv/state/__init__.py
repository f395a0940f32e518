"""The replicated state, and all that each replica computes from the log.

Guarantees
    The same entries give the same state on every replica, including encodings and the order of keys. So this
    package uses no clock, no disk and no network, and it never waits.

Reading order
    keyspace   the databases, their drafts, and their form in a snapshot
    types      the types of values
    tables     the state outside the keys, such as users and sessions
    commands   the command table, and one handler for each Redis command
    machine    how a log entry is applied
    lua        the sandbox of EVAL and FCALL
    rdb        the file format of Redis, and DUMP payloads

Some files serve several subpackages: `slots` maps a key to its hash slot, `slot_ranges` has sets of slots,
and `import_limit` says how full moved keys may make a shard. `expiry` orders keys and fields by their
deadlines, `integers` recognizes the strings that Redis stores as numbers, and `hash_keys` keeps clients from
choosing collisions in a dict.
"""
