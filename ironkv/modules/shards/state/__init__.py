"""The tables: `shard_map` for all shards, `sharding` for this one, `former_sharding` for a past one."""
