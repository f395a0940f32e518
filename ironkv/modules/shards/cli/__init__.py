"""The tools for shards.

shards          `ironkv shards`, with `shard_changes`, `shard_check`, `shard_plan`, `shard_requirements`
sharding        the option --shards of `ironkv cluster start`
one_shard       when `ironkv restore` and `ironkv recover` accept a single shard
shard_listing   a shard in the output of `ironkv dump`
"""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(
        Heading.MANAGE,
        "shards",
        f"{__name__}.shards",
        "Show, add or remove shards, or move slots between them",
    ),
)
