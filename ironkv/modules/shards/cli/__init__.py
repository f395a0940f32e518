"""Command-line tools for sharded clusters.

- `shards` is the subcommand `ironkv shards`. It uses `shard_changes`, `shard_check`, `shard_plan` and
  `shard_requirements`.
- `sharding` implements the option --shards of `ironkv cluster start`.
- `one_shard` lets `ironkv restore` and `ironkv recover` bring back a single shard.
- `shard_listing` describes a shard in the output of `ironkv dump`.
"""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(
        Heading.MANAGE,
        "shards",
        f"{__name__}.shards",
        "Show, add or remove shards, or move slots between them (experimental)",
    ),
)
