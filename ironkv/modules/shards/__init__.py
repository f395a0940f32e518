"""Shards: several Raft groups that divide the hash slots among them, and move slots while they serve.

Read DESIGN.md, then `state`, `commands`, `machine` and `node`. `client` has the steps that tools share.
The core knows a shard only as a `SlotOwnership`.
"""

from ironkv.modules.module import Module

MODULE = Module(
    __name__,
    needs=["feeds"],  # a slot with a change feed must not move
    tables=["state.sharding:SHARDING", "state.former_sharding:FORMER_SHARDING"],
    commands=["commands.shards", "machine.effects"],
    write_guards=["machine.slot_fence:GUARD"],
    parts=["node.part:ShardsPart"],
    metrics=["node.metrics:metrics"],
    checks=["checks:CHECKS"],
    subcommands=["cli:SUBCOMMANDS"],
    listings=["cli.shard_listing:LISTING"],
    recovery_steps=["cli.one_shard"],
)
