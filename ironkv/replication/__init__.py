"""Replication: the group, which is this node's replica of the replicated state machine.

Guarantees
    A write is acknowledged only after a majority has it on disk. Its receiver otherwise learns that nothing
    was done, or that the outcome is unknown. A state that `Group.may_read` or `Group.confirm` allows has
    every acknowledged write. All replicas apply the same items by the same function.

Reading order
    group                     what the layers above use; `events` is what they observe
    batch                     the writes that become one entry (`state.machine.items`)
    proposals, preparation    from a write to an entry
    driver, environment       the Raft core, with the disk and the peers
    peers/                    the connections between nodes
    in_flight                 from a committed entry to its replies, through `state.machine`
    read_index, ticks, barriers   reads that must wait
    catch_up, confirmations    whether this node may have missed a change of users
    recovery, persistence     the start of a node, and snapshots
    undo_point                what a node keeps after a flush, so that it can be undone
    scrubbing                 damage in the files of a running node, and its repair
    disk_monitor, full_disks  a lack of space on this node, and on a majority
    write_pacing              how writes wait for a snapshot instead of being refused
    priority, stall_meter     the handover to a preferred node, and from a sick leader
    membership, comparison    changes of the members, and replicas that differ
    address_book, relocation  where the members are, and how all of them can move
    skip_check                logs that differ, because `ironkv skip` has left out a node
"""
