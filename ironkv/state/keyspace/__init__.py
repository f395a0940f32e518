"""The keyspace: 16 databases of typed values with deadlines.

Guarantees
    A key is expired for all replicas from the same entry on. A draft never changes the keyspace below it.

Reading order
    keyspace            the databases, with their invariants
    draft               a private view on which a script runs
    listeners           how a node learns of changes
    slot_codec          the image of a slot in a snapshot, and digests
    accesses, victims   which keys are evicted first; this is not replicated
"""
