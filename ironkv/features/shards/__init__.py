"""Shards at run time: what the nodes of a sharded cluster say to each other, and what their leaders log.

`ironkv.state.machine.shards` has the rules that keep the data safe. Nothing here is needed for that: messages
may be lost, repeated or late, and any node may forget all of this. Each part only compares the state with
what it has heard, and takes the next step. A cluster without shards runs none of them.

Read `shards` first, then `messages`, `directory` and `gate`. `export`, `importer` and `coordinator` make a
move. `shared` changes users and functions, and `distribution` brings them to all shards. `replica_reads`
keeps followers current, and `monitor`, `status` and `access_report` inform operators.
`unjoined` is for a cluster that is meant to be a shard, and is none. `histories`
stops a shard that was set back or replaced, which its own log cannot notice.
"""
