"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

STATE = ("tests/state/machine/test_state_machine.py", WHOLE, "tests/storage/snapshots/test_capture.py")

PLANTS = (
    Plant(
        "the reads in a leader's batch change how many keys it purges",
        "state/machine/state_machine.py",
        "has_writes = any(map(is_logged, items))",
        "has_writes = bool(items)",
        ("tests/state/machine/test_state_machine.py",),
    ),
    Plant(
        "random choices differ between replicas",
        "state/keyspace/keyspace.py",
        "random.Random(self.applied_index)",
        "random.Random()",
        STATE,
    ),
    Plant(
        "each replica computes expiry times with its own clock",
        "state/machine/state_machine.py",
        "        keyspace.advance(stamp_ms)\n",
        "        keyspace.advance(stamp_ms + id(self) // 64 % 1000)\n",
        STATE,
    ),
    Plant(
        "a snapshot shows writes that came after it",
        "storage/snapshots/capture.py",
        "        keyspace.add_capture(self.before_write)\n",
        "",
        STATE,
    ),
)
