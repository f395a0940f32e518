"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "the switch compares the offsets of two streams after a failover",
        "modules/migration/cli/migration_steps.py",
        'and replid == replication.get("master_replid"):',
        'and replid in (replication.get("master_replid"), replication.get("master_replid2")):',
        (
            "tests/modules/migration/cli/test_migration_from_sentinel.py::test_new_address_must_be_of_the_same_source",
        ),
    ),
)
