"""The subcommands that write backups and archives, and that restore them.

Reading order
    backups         helpers for all these subcommands: URLs, encryption keys, and opening a backup file
    backup          `ironkv backup`: writes a backup file, or verifies one
    backup_source   lets dump, verify, export and import read a backup file
    archive_source  lets dump, export and import read an archive
    archive         `ironkv archive`: backs up continuously, using the package `store`
    restore         `ironkv restore`: creates data directories from a backup file or an archive, with the
                    help of `restore_steps`, and of `restore_shards` for a sharded cluster
"""

from ironkv.cli.subcommand import Heading, Subcommand

SUBCOMMANDS = (
    Subcommand(
        Heading.MOVE,
        "backup",
        f"{__name__}.backup",
        "Back up a running node to a file, or verify a backup",
    ),
    Subcommand(
        Heading.MOVE,
        "archive",
        f"{__name__}.archive",
        "Back up continuously to an object store",
        default_action="run",
    ),
    Subcommand(
        Heading.MOVE,
        "restore",
        f"{__name__}.restore",
        "Create a new cluster's directories from a backup or archive",
    ),
)
