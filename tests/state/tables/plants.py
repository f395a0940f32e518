"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a draft changes the tables of its keyspace",
        "state/tables/registry.py",
        "= table.copy(contents)",
        "= contents",
        ("tests/state/tables/test_tables.py",),
    ),
)
