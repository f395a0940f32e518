"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a requested transfer begins before earlier writes are proposed",
        "replication/driver.py",
        "is_drained=not proposals.waiting",
        "is_drained=True",
        ("tests/node/test_handing_over.py",),
    ),
    Plant(
        "writes do not resume when a transfer fails",
        "replication/leadership/requested_transfer.py",
        "and self._core.leader is not None:",
        "and self._core.leader is not None and self._core.role.name != 'LEADER':",
        ("tests/node/test_handing_over.py",),
    ),
    Plant(
        "a stopping leader closes clients with paused writes without a reply",
        "node/graceful_stop.py",
        "lambda: not (resignation.is_pending or features.pause.is_transferring)",
        "lambda: True",
        ("tests/node/test_handing_over.py",),
    ),
    Plant(
        "the copy of a shard dials the addresses in its map",
        "node/address_check.py",
        "bool(logged) or is_shard",
        "bool(logged)",
        ("tests/node/test_address_check.py",),
    ),
)
