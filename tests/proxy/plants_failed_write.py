"""Planted bugs that `test_failed_write.py` must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

SUITES = ("tests/proxy/test_failed_write.py",)

PLANTS = [
    Plant(
        "failed write: replies from rejected data are delivered",
        "replication/writes/in_flight.py",
        "if not is_confirmed:",
        "if False:",
        SUITES,
    ),
    Plant(
        "failed write: a script behind it gets the reply from its draft",
        "replication/writes/in_flight.py",
        "is_failure or (has_failed and isinstance(item, Prepared))",
        "is_failure",
        SUITES,
    ),
    Plant(
        "failed write: the leader runs waiting scripts on suspect data",
        "replication/writes/proposals.py",
        "(self._is_held or self._machine.suspect_index)",
        "self._is_held",
        ("tests/replication/test_failed_effects.py",),
    ),
]
