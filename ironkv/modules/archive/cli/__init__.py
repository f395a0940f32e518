"""The subcommands that write backups and archives, and that restore them.

backups         what they share: URLs, keys, and opening a backup file
backup          write a backup, or verify one
backup_source   a backup file as the input of dump, verify, export and import
archive         back up continuously; the module's `store` does the work
restore         new directories from a backup or an archive (`restore_steps`; `restore_shards` divides slots)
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
