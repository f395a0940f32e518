"""Planted bugs that `test_long_scripts.py` must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

SUITES = ("tests/proxy/test_long_scripts.py",)

PLANTS = [
    Plant(
        "outage rule: the end of a script that only reads is no progress",
        "replication/group.py",
        "            self.ended_pins += 1\n",
        "",
        SUITES,
    ),
    Plant(
        "outage rule: a running script is no outage",
        "replication/writes/stuck_writes.py",
        "core.commit == core.last_index and slow_batch is None",
        "core.commit == core.last_index",
        SUITES,
    ),
    Plant(
        "outage rule: the accepted writes of a client that has left stay in their batch",
        "features/outages.py",
        "            self._drop_unlogged()\n",
        "",
        SUITES,
    ),
    Plant(
        "outage rule: a leader that cannot commit logs the writes of its own clients",
        "features/outages.py",
        "_hold_writes(group.leading and self._watch.writes_wait_for_commit)",
        "_hold_writes(False)",
        SUITES,
    ),
    Plant(
        "outage rule: the batches behind a long script are logged before it is applied",
        "features/outages.py",
        "        self.group.proposals.hold(is_held)\n",
        "",
        SUITES,
    ),
    Plant(
        "outage rule: held writes are released without asking the kernel who has left",
        "features/outages.py",
        "is_last_look=not self._is_stuck",
        "is_last_look=False",
        SUITES,
    ),
    Plant(
        "outage rule: a follower that is stuck alone keeps the clients that have left",
        "features/outages.py",
        "            or group.reads.is_behind(group.machine.applied)\n",
        "",
        SUITES,
    ),
]
