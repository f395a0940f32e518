"""Detection of replicas that differ, which Raft alone cannot notice.

Raft assumes that applying an entry is deterministic, and that nobody changes a node's files. A bug, faulty
memory or an operator can break those assumptions.

Reading order
    comparison       compares the digests of all replicas at the same log entry
    version_history  remembers which entries another version may have applied
    skip_check       detects logs that differ because `ironkv skip` was not run on every node
    rollbacks        handles a follower that was started from an older copy of its data directory

Of the other subpackages, this one may import `peers`, `disk` and `writes`.
"""
