"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "an entry of feature level 1 is replayed with the present behaviour",
        "state/machine/state_machine.py",
        "if self.keyspace.feature_level < OLDEST:",
        "if False:",
        ("tests/upgrade/test_refusals.py",),
    ),
    Plant(
        "an uncommitted entry that is too old is refused only when it is applied",
        "replication/disk/recovery.py",
        "        self._check_uncommitted()\n",
        "",
        ("tests/upgrade/test_refusals.py",),
    ),
    Plant(
        "a leader sends entries that are too old to an empty member",
        "replication/disk/recovery.py",
        "self._trim_too_old(newest)",
        "pass",
        ("tests/upgrade/test_refusals.py",),
    ),
    Plant(
        "a new leader logs writes before the feature level",
        "replication/members/feature_level.py",
        "self._group.keyspace.feature_level < feature_level.OLDEST_PEER:",
        "False:",
        ("tests/upgrade/test_refusals.py",),
    ),
)
