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
        "if self.mark_foreign(last_index):",
        "if True:",
        SUITES,
    ),
    Plant(
        "other version: a follower forgets at its restart which version has led",
        "replication/divergence/version_history.py",
        "            (self._directory / VERSION_FILE).unlink(missing_ok=True)\n",
        "",
        SUITES,
    ),
)
