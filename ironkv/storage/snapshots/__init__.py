"""Snapshots: capture the state, store it on disk, and send it to followers.

A snapshot lets a node trim its journal and restart quickly. Unlike Redis, a node does not fork for it, and
writes only the data that has changed since the previous snapshot.

Terms
    image        the encoded keys and values of a slot, or of a slot group
    slot group   eight consecutive slots of one database; it is rewritten if any of its keys has changed
    chunk        about 256 kB of a slot group's image, stored as one compressed LMDB record
    manifest     the record that makes a snapshot complete: log index, term, members and digest
    digest       a hash of the whole state

Guarantees
    A snapshot is the state at exactly one log entry, although the node keeps applying entries while the
    snapshot is taken. A snapshot is used only once it is completely on disk. Replicas with the same state
    produce identical images, so their digests can be compared.

Reading order
    capture, chunks  a copy-on-write view of the keyspace, encoded by `state.keyspace.slot_codec`
    store            the format on disk: writing, loading, verifying and pruning
    space            how much disk space the snapshots take
    encoder          encodes a capture in short slices of time, between client requests
    writer           the stages of taking a snapshot
    hasher           computes only the digest, for the comparison of replicas
    policy           when a snapshot is taken, and how much of the journal is kept
    transfer         how the leader sends a snapshot to a follower
    salvage          what the offline tools can still load from a corrupt snapshot
    journal_check    detects a journal that is older than the snapshot
"""
