"""Shards: the rules by which the log of a shard changes its slots (docs/decisions/0036-shards.md).

A shard is a Raft group that owns some slots. Everything here depends only on a shard's state and on its
entries, so every replica, a replay and the offline tools agree. `features.shards` decides what to log.

Guarantees: at most one shard serves a slot, and a shard begins to serve it only with all of its keys.

    source                     target                     first shard
                                                          SHARDS MOVE: the map lists the move
    parts, then changed keys → PART, PART, …
    FREEZE
    the last changed keys    → PART, which completes it → FINISH: the map names the new owner
    MAP: answers MOVED         MAP: serves              ←
    SWEEP, SWEEP, …

Read `state.tables.shard_map` and `state.tables.sharding` first, then `state.commands.cluster.shards`,
`effects`, `parts`, `pieces` and `slot_fence`.
"""
