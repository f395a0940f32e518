"""The replicated state: 16 databases of typed values with deadlines.

Guarantees
    The package is pure: it uses no clock and no disk, and it never waits. The same entries give the same
    state on every replica, including encodings and the order of keys. A key is expired for all of them from
    the same entry on. A draft never changes the keyspace below it.

Reading order
    slots                 which slot holds a key
    keyspace              the databases, with their invariants
    expiry, field_expiry  when keys and fields of hashes expire
    values, value_types   what every type of value offers, and the table of types
    hashes, lists, sets, zsets, streams   the types; `encoding_limits` decides on their encodings
    packing               small collections as strings of bytes, while they are not in use
    recent                caches of parsed arguments, which an emptied node clears
    draft, overlay        a private view on which a script runs
    accesses, victims     which keys are evicted first; this is not replicated
    users, libraries, migration, sessions, feature_level   the state outside the databases
    size_limits           how large users, libraries and scripts may be in total
"""
