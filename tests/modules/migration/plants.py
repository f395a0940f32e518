"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

SOURCE_FAILOVERS = ("tests/modules/migration/test_failovers.py",)

PLANTS = (
    Plant(
        "a migration follows a Sentinel that has missed a failover",
        "modules/migration/client/sentinel_poller.py",
        "if best.epoch > known_epoch or is_unanimous:",
        "if best.epoch != known_epoch or is_unanimous:",
        SOURCE_FAILOVERS,
    ),
    Plant(
        "a new leader serves the old keys of a migration whose source is lost",
        "modules/migration/node/importer.py",
        "            if is_in_contact:\n",
        "            if without_s < LOST_AFTER_S:\n",
        SOURCE_FAILOVERS,
    ),
    Plant(
        "a transaction that was queued before a new transfer reads the missing keys",
        "features/transactions/transactions.py",
        "if gate.remembers or type(gate) is Guard:",
        'if gate.remembers or type(gate) is Guard or type(gate).__name__ == "MigrationReadGate":',
        SOURCE_FAILOVERS,
    ),
    Plant(
        "a transfer takes indexes that the source has changed after its snapshot",
        "modules/migration/node/source.py",
        "if read_indexes(client.call) != indexes:",
        "if False:",
        ("tests/modules/migration/test_search_indexes.py",),
    ),
)
