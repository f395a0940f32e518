"""The deterministic part of sharding: how log entries change the hash slots that a shard serves.

A shard is a Raft group that owns some of the hash slots. The *first shard* also keeps the slot map, which
says who owns each slot. The code here depends only on a shard's state and log entries, so all replicas and
the offline tools get the same result. `modules.shards.node` decides which entries to log. Even if it logs an
entry late or twice, two guarantees hold:

- At most one shard serves a slot at any time.
- A shard begins to serve a slot only when it has all keys of that slot.

Moving slots from a source shard to a target shard takes the following entries in three logs. `Learn` records
a new map, `Part` stores a batch of keys, `Freeze` stops serving the slots, `Finish` changes their owner, and
`Sweep` deletes the old copies. DESIGN.md has the details.

    source                       target                       first shard
                                                              SHARDS MOVE: the map lists the move
    Learn                        Learn                      ←
    (all keys, then changes)   → Part, Part, …
    Freeze
    (the last changed keys)    → the last Part              → Finish: the map names the new owner
    Learn: answers MOVED         Learn: serves the slots    ←
    Sweep, Sweep, …

Read `modules.shards.state.shard_map` and `modules.shards.state.sharding` first, then
`modules.shards.commands.shards`, `effects`, `parts`, `pieces` and `slot_fence`.
"""
