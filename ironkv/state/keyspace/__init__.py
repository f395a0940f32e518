"""The keyspace: 16 databases of typed values with deadlines, and the tables with all other replicated state.

Guarantees
    A key is expired for all replicas from the same entry on. A draft never changes the keyspace below it.
    Observers learn of every change.

Reading order
    keyspace            the whole state, its time, and what concerns several databases
    database            the keys of one database, the rules of expiry, and the invariants
    observers           how the parts of a node learn of changes
    draft               a private view on which a script runs
    slot_codec          the image of a slot in a snapshot, and digests
    slot_counts         cached numbers of keys and deadlines
    size_count          the size that counts against `maxmemory`; this is not replicated
    garbage             frees large values in slices; this is not replicated
    counters            statistics; these are not replicated
    accesses, victims   which keys are evicted first; this is not replicated
"""
