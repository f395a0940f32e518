"""Replication: this node's replica of the replicated state machine. `Group` is the entry point.

Guarantees
    A write is acknowledged only after a majority has it on disk. If a write fails, the client learns either
    that nothing was done, or that the outcome is unknown. When `Group.may_read` or `Group.confirm` allows a
    read, the state contains every acknowledged write. All replicas apply the same writes with the same code.

Reading order
    group                     the interface for the layers above; `events` lists what they can observe
    batch                     the writes that become one log entry (see also `state.machine.items`)
    proposals, preparation    how writes are collected and become an entry
    driver, environment       connect the Raft core to the disk and the peers
    peers/                    the connections between nodes
    in_flight                 applies a committed entry, and delivers the replies
    read_index, ticks, barriers   reads that must wait for a majority, an expiry or an entry
    catch_up, confirmations   whether this node may have missed a change of ACL users
    recovery, persistence     how a node loads its state at startup, and when it takes snapshots
    undo_point                keeps the data from before a FLUSHALL or FLUSHDB, so that it can be restored
    scrubbing                 finds and repairs corruption in the files of a running node
    disk_monitor, full_disks  what happens when this node, or a majority, runs out of disk space
    write_pacing              makes writes wait for a snapshot to free disk space, instead of failing
    priority, stall_meter     transfer leadership to a preferred node, or away from a leader that stalls
    membership, comparison    add and remove members, and detect replicas whose data differs
    address_book, relocation  the addresses of the members, and how a whole cluster moves to new addresses
    skip_check                detects logs that differ because `ironkv skip` was not run on every node
"""
