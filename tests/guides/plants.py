"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a restore empties the cluster without its checks",
        "modules/migration/cli/import_rdb.py",
        "backup_import.prepare_flush(cluster, contents, options)",
        "pass",
        ("tests/guides/test_backup.py",),
    ),
    Plant(
        "a restore keeps the old change feeds",
        "modules/migration/cli/backup_import.py",
        "for feed in list_feeds(cluster):",
        "for feed in list_feeds(cluster)[:0]:",
        ("tests/guides/test_backup.py",),
    ),
    Plant(
        "undo: slots that have moved away are not mentioned",
        "cli/offline/undo.py",
        "lost_slots = history.lost_slots",
        "lost_slots = 0",
        ("tests/guides/test_mistakes.py",),
    ),
    Plant(
        "undo: the import overwrites later writes unasked",
        "modules/migration/cli/later_writes.py",
        "for line in lines if line.write",
        "for line in lines if False",
        ("tests/guides/test_mistakes.py",),
    ),
    Plant(
        "an import replaces the stream of a running change feed",
        "modules/migration/cli/import_rdb.py",
        "if known and (item.db, item.key) in known:",
        "if False:",
        ("tests/guides/test_mistakes.py",),
    ),
    Plant(
        "a failed import leaves a part of a large key",
        "modules/migration/cli/import_target.py",
        "self._delete_parts(item)",
        "pass",
        ("tests/guides/test_backup.py",),
    ),
    Plant(
        "a restore ignores the size limits of the nodes",
        "modules/migration/cli/backup_import.py",
        "for name, needed in sizes.items():",
        "for name, needed in ():",
        ("tests/guides/test_backup.py",),
    ),
    Plant(
        "a restore ignores the permissions of its user",
        "modules/migration/cli/backup_import.py",
        "    _check_permissions(cluster)\n",
        "",
        ("tests/guides/test_backup.py",),
    ),
)
