"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

PLANTS = (
    Plant(
        "an exception in guarded work gives the status that no supervisor restarts",
        "replication/scheduler.py",
        "crash = FatalInternalError(",
        "crash = FatalError(",
        ("tests/cluster/test_internal_errors.py", WHOLE),
    ),
    Plant(
        "the slow log lacks the address of a client that waits for a future reply",
        "server/command_stats.py",
        "owner.origin if isinstance(owner.origin, RequestSender) else None",
        "owner if isinstance(owner, RequestSender) else None",
        ("tests/cluster/test_seeing_inside.py",),
    ),
)
