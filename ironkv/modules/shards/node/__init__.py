"""The runtime side of sharding: messages between shards, and the decisions that each shard's leader makes.

The rules that keep data safe are in `ironkv.modules.shards.machine`. This package only drives things forward,
by deciding which log entry to propose next. Messages between shards may be lost, duplicated or delayed, and a
crash loses everything that is kept here. So no component keeps a queue of work. Instead, each has a method
`poll`, which compares the replicated state with the latest messages, and does whatever is needed next.

A cluster without shards runs none of this code, except for `unjoined` and `growth_check` if `cluster.sharded`
is set.

DESIGN.md follows one slot move through the code. The *first shard* is the one that keeps the slot map. Read
the files in this order:

    part            connects this module to a node
    shards          creates the components below when the cluster becomes a shard, and polls them
    own_log         reads the state of this node's shard, and proposes entries to its log
    messages        the messages between shards
    directory       delivers messages, and tracks the leader of each shard
    shard_links     the TCP connections to other shards
    publishing      forwards PUBLISH to the other shards
    gate            answers MOVED, or delays a request while its slot changes owner
    stopped_links   what a proxy gets instead of MOVED
    export          a slot move at the source shard
    importer        a slot move at the target shard
    coordinator     a slot move at the first shard, which changes the owner and distributes the map
    shared          forwards changes of ACL users and functions to the first shard
    distribution    copies users and functions from the first shard to all others
    contact         detects that this node may have missed a change of users
    histories       stops a shard whose disks were rolled back, or that was replaced by a restore
    unjoined        rejects requests in an empty cluster that is meant to be a shard, but is not one yet
    replica_reads   keeps followers up to date for clients that read from them
    monitor, status, access_report, facts, metrics    reports for operators
    map_report      sends the slot map to proxies
    growth_check    the preflight check: which requests would fail if this cluster had shards
    growth_gate     finds those requests
    request_counts  counts them, in a form that nodes can merge
"""
