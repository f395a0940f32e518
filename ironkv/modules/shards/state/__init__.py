"""Replicated state of sharding.

`shard_map` says which shard owns each hash slot, `sharding` is the state of this node's own shard, and
`former_sharding` is what remains after SHARDS DISABLE.
"""
