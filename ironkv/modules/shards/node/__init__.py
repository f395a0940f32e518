"""Shards at run time: the messages between the nodes of a sharded cluster, and the steps that leaders log.

The rules that keep the data safe are in `ironkv.modules.shards.machine`. This package only makes progress: it
decides which step to log next. Messages between shards may be lost, repeated or late, and a node may crash
and forget everything that is kept here. So no part has a queue of work. Each has a method `poll`, which
compares the replicated state with the latest messages and takes the next step. A cluster without shards runs
none of this, apart from `unjoined` and the preflight check if it has `cluster.sharded`.

DESIGN.md follows one slot move through the code. Read the files in this order:

    part            what every node has of this module
    shards          builds the parts of a shard, and polls them
    own_log         the state of this node's shard, and how its leader logs a step
    messages        what shards send to each other
    directory       delivers messages, and finds the leader of each shard
    shard_links     the connections on which they travel
    publishing      carries the messages of PUBLISH to the other shards
    gate            answers MOVED, or holds a request while its slot changes owner
    stopped_links   what a proxy gets in place of MOVED

    export          a move at its source
    importer        a move at its target
    coordinator     a move at the first shard, which decides the owner and distributes the map

    shared          sends changes of users and functions to the first shard
    distribution    copies users and functions from there to all other shards
    contact         notices when this node may have missed such a change

    histories       stops a shard whose volumes were set back, or that was replaced
    unjoined        refuses keys in a cluster that is meant to be a shard, but is not one yet
    replica_reads   keeps followers current for clients that read from them
    monitor, status, access_report, facts, metrics    inform operators
    map_report      informs proxies

    growth_check    the preflight check: which requests would be refused if this cluster had shards
    growth_gate     finds these requests
    request_counts  counts them, in a form that nodes can merge
"""
