"""The subcommands that move data from Redis and back.

migrate      take over a running Redis (`migration_steps`, `scan_source`, `source_fence`,
             `source_replicas`, `migration_lock`, `redis_cluster`, `sentinel_source`, `comparison`,
             `transfer_estimate`)
import_rdb   send the keys of a Redis file to the cluster (`import_target`, `index_copy`, `append_only`)
export_rdb   write a file for Redis
"""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(
        Heading.MOVE,
        "import",
        f"{__name__}.import_rdb",
        "Load an RDB or append-only file of Redis or Valkey",
    ),
    Subcommand(
        Heading.MOVE,
        "export",
        f"{__name__}.export_rdb",
        "Write a stopped node's data as an RDB file",
    ),
    Subcommand(
        Heading.MOVE,
        "migrate",
        f"{__name__}.migrate",
        "Migrate the data of a running Redis server",
        names_other_server=True,
    ),
)
