"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

CLAIMING = ("tests/features/blocking/test_claiming.py",)

PLANTS = (
    Plant(
        "each waiter with CLAIM searches as often as it likes",
        "features/blocking/claims.py",
        "call_later(spent_s / SHARE - spent_s, ",
        "call_later(0, ",
        CLAIMING,
    ),
    Plant(
        "each search for a waiter with CLAIM runs to its end",
        "features/blocking/claims.py",
        "self._server.reads.call_limited(waiter.client, waiter.command, search)",
        "search()",
        CLAIMING,
    ),
    Plant(
        "an attempt that serves nobody is repeated without end",
        "features/blocking/blocking.py",
        "if waiter.has_tried_since_last_change:",
        "if False:",
        ("tests/features/blocking/test_many_waiters.py",),
    ),
    Plant(
        "pace: all readers of a stream are served in one turn",
        "features/blocking/pacing.py",
        " or clock.stopwatch_s() >= self._turn_ends_s",
        "",
        ("tests/features/blocking/test_many_waiters.py",),
    ),
    Plant(
        "pace, idle: postponed consumer groups are examined in every turn",
        "features/blocking/blocking.py",
        "if queue.is_postponed and self._pacing.waits_for_portion([queue.key[1]]):",
        "if False:",
        ("tests/features/blocking/test_many_waiters.py",),
    ),
)
