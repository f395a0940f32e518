"""The archive: backup files, continuous backup to an object store, and the restore from both.

Read DESIGN.md, then `store`, `node` and `cli`. The module adds nothing to the replicated state.
"""

from ironkv.hooks.module import Module

MODULE = Module(
    __name__,
    needs=["shards"],
    commands=["commands.rows"],
    parts=["node.part:ArchivePart"],
    metrics=["node.metrics:metrics"],
    checks=["checks:CHECKS"],
    backup_openers=["cli.backup_source:open_backup"],
    subcommands=["cli:SUBCOMMANDS"],
)
