"""The path of a write: from its submission, through the Raft log, to its reply.

The leader collects the writes of all clients in a *batch*, and proposes each batch as one log entry. When
that entry is committed and applied, each write gets its reply.

Reading order
    batch         the writes that become one log entry (see also `state.machine.items`)
    proposals     collects writes in the open batch, and proposes the batch
    preparation   runs the scripts and dry runs of a batch before the batch is logged
    in_flight     applies a committed entry, and delivers the replies
    barriers      delays a reply until other nodes have applied the write, too
    write_pacing  makes writes wait for a snapshot to free disk space, instead of failing
    stuck_writes  refuses new writes on a leader that cannot commit and cannot be replaced
    item_keys     lists the keys that a batch may change

Of the other subpackages, this one may import `peers` and `disk`.
"""
