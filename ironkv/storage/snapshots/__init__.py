"""Snapshots: capture the state, store it, and send it to followers.

Guarantees
    A snapshot is the state at exactly one entry, although the node goes on applying entries while it is
    taken. It counts only when it is completely on disk. Replicas with the same state produce the same images,
    so their digests can be compared.

Reading order
    capture, chunks  a consistent view of a changing keyspace, in images (`state.keyspace.slot_codec`)
    store            snapshots on disk
    space            how much of the disk they take
    encoder          encoding a capture in slices, beside the clients
    writer           the steps of taking one
    hasher           the digest alone, for the comparison of replicas
    policy           when one is taken, and how much of the log stays
    transfer         how a follower gets one
    salvage          what the offline tools can still load from a damaged one
    journal_check    how a journal that is older than the snapshot is noticed
"""
