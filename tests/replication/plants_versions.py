"""Planted bugs in the memory of other versions (`tools/mutate`)."""

from tests.mutation.plant import Plant

SUITES = ("tests/replication/test_failed_write_in_upgrade.py",)

PLANTS = (
    Plant(
        "other version: a node forgets at its restart why it has exited",
        "replication/divergence/comparison.py",
        "            self._history.mark_foreign(index)\n",
        "",
        SUITES,
    ),
    Plant(
        "other version: the log from before an upgrade counts as the new version's own",
        "replication/divergence/version_history.py",
        " and self.mark_foreign(last_index):",
        ":",
        SUITES,
    ),
)
