"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

CLOCK = ("tests/system/test_clock.py", WHOLE)

PLANTS = (
    Plant(
        "the cluster's time steps after a single clock",
        "system/clock.py",
        "return offsets[(len(offsets) - 1) // 2]",
        "return offsets[-1]",
        (*CLOCK, WHOLE),
    ),
    Plant(
        "a silent voter counts for a step of the cluster's time",
        "system/clock.py",
        "missing=-inf, since",
        "missing=inf, since",
        CLOCK,
    ),
    Plant(
        "an old report counts for a step of the cluster's time",
        "system/clock.py",
        ", since=now - FRESH_MS",
        "",
        CLOCK,
    ),
    Plant(
        "V7: the cluster clock goes back when it slows down",
        "system/clock.py",
        "            self.offset_ms += (self.rate - rate) * now + _ROUNDING_MS\n",
        "",
        CLOCK,
    ),
    Plant(
        "a leader takes its own clock for the cluster's",
        "system/clock.py",
        "self.offset_ms = max(self._reached(now, wall, others), earliest, self._floor)",
        "self.offset_ms = wall - now",
        CLOCK,
    ),
    Plant(
        "a new leader's time may lie behind the old one's",
        "system/clock.py",
        "self.offset_ms = max(self._reached(now, wall, others), earliest, self._floor)",
        "self.offset_ms = max(self._reached(now, wall, others), earliest)",
        CLOCK,
    ),
    Plant(
        "the data may fill three quarters of a container",
        "system/cgroups.py",
        "DATA_SHARE: Final = 0.5",
        "DATA_SHARE: Final = 0.75",
        ("tests/system/test_cgroups.py",),
    ),
)
