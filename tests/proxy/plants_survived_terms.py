"""Planted bugs in telling a leader that has stepped down from one that was lost (`tools/mutate`)."""

from tests.mutation.plant import Plant

FILE = "replication/leadership/survived_terms.py"
SUITES = ("tests/proxy/test_retry_limit.py", "tests/features/forwarding/test_retry_limit.py")

PLANTS = (
    Plant("retry limit: a stalled leader has survived", FILE, " and not self._has_stalled:", ":", SUITES),
    Plant(
        "retry limit: the followers do not learn that a leader has only stepped down",
        FILE,
        "group.channel.send(peer, SteppedDown(ended))",
        "pass",
        SUITES,
    ),
)
