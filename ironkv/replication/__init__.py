"""Replication: this node's replica of the replicated state machine. `Group` is the entry point.

Guarantees
    A write is acknowledged only after a majority has it on disk. If a write fails, the client learns either
    that nothing was done, or that the outcome is unknown. When `Group.may_read` or `Group.confirm` allows a
    read, the state contains every acknowledged write. All replicas apply the same writes with the same code.

Reading order
    group              the interface for the layers above; `events` lists what they can observe
    writes/            how writes become a log entry, and get their replies once it is applied
    driver             connects the Raft core to the disk and the peers, which `driver_protocols` describes
    reads/             how a read waits until this node's data is current
    disk/              recovery at startup, snapshots, corruption and full disks
    peers/             the connections between nodes, and the messages on them
    members/           the members of the cluster, their addresses and their versions
    leadership/        when a leader hands over, and what clients are told about the leader
    divergence/        detects replicas whose data or log differs from that of the others

The other files at the top connect these components. `wiring` passes the driver's calls to them, and
`peer_events` the messages from other nodes. `raft_core` builds the Raft core from the recovered state.
`scheduler` and `cron` run timers and threads, and `stats` has the counters for INFO.

Any subpackage may import the files at the top. The subpackages import each other in one direction only, and
each `__init__.py` says which ones it may import. `tests/test_layers.py` checks that.
"""
