"""The keyspace: the 16 databases with their keys and expiry times, and all other replicated state.

This package guarantees that a key expires at the same log entry on all replicas, and that other components
can be notified of every change.

Reading order
    keyspace            the whole state, its current time, and operations on several databases
    database            the keys of one database, the rules of expiry, and the invariants
    observers           notifies components such as WATCH of changes
    draft               a private copy-on-write view of the keyspace, on which the leader runs a script
    slot_codec          encodes a hash slot for a snapshot, and computes digests of the state
    slot_counts         caches the numbers of keys for DBSIZE and INFO

The remaining files hold data that is local to one node, and not replicated:

    size_count          the size that counts against `maxmemory`
    garbage             frees large deleted values incrementally
    decoded_payloads    the values of RESTORE, from the dry run until the entry is applied
    counters            statistics for INFO
    accesses, victims   track the use of keys, and choose the keys to evict
"""
