"""The data directory of a running node: recovery, snapshots, corruption and full disks.

`ironkv.storage` reads and writes the files. This package decides when that happens, and what the node does
if a file is corrupt or the disk is full.

Reading order
    recovery            loads the state at startup
    persistence         owns the journal, takes snapshots, and exchanges them with other nodes
    persistence_status  describes all that for INFO and the HTTP port
    undo_point          keeps the data from before a FLUSHALL or FLUSHDB, so that it can be restored
    scrubbing           finds and repairs corruption in the files while the node runs
    disk_monitor        notices when this node runs out of disk space
    full_disks          tracks which voters have run out of disk space
    slow_disk           warns when journal writes take long
    state_refetch       replaces a wrong state by a snapshot from the leader
    snapshot_requests   is the leader's list of the members that wait for such a snapshot

Of the other subpackages, this one may import `peers`.
"""
