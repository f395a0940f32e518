"""Shards: the rules by which a shard's log changes its slots (DESIGN.md).

A shard is a Raft group that owns some of the hash slots. The code here depends only on a shard's state and on
its log entries, so every replica, a replay and the offline tools reach the same result. `modules.shards.node`
decides what to log, and nothing that it logs late or twice can break these two guarantees:

- At most one shard serves a slot at any time.
- A shard begins to serve a slot only when it has all keys of that slot.

A move consists of these entries in three logs. DESIGN.md explains each of them.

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
