"""The subcommands that move data from Redis to IronKV, and back.

- `migrate` is `ironkv migrate`, which takes over from a running Redis server. It uses `migration_steps`,
  `scan_source`, `source_fence`, `source_replicas`, `migration_lock`, `redis_cluster`, `sentinel_source`,
  `comparison` and `transfer_estimate`.
- `import_rdb` is `ironkv import`, which loads a Redis file or a backup into a cluster. It uses
  `import_target`, `index_copy`, `append_only`, `backup_import` and `later_writes`.
- `export_rdb` is `ironkv export`, which writes an RDB file for Redis.
"""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(
        Heading.MOVE,
        "import",
        f"{__name__}.import_rdb",
        "Load a backup, or a file of Redis or Valkey, into a cluster",
    ),
    Subcommand(
        Heading.MOVE,
        "export",
        f"{__name__}.export_rdb",
        "Write a directory, a backup or an archive as an RDB file",
    ),
    Subcommand(
        Heading.MOVE,
        "migrate",
        f"{__name__}.migrate",
        "Migrate the data of a running Redis server",
        names_other_server=True,
    ),
)
