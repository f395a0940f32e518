"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a restore fails on a value that takes too long for one RESTORE",
        "modules/migration/cli/import_target.py",
        "elif _is_too_costly(reply) and",
        "elif False and",
        ("tests/state/rdb/test_import_target.py",),
    ),
)
