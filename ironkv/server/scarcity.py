"""Describes how short a leader is of memory or disk space, on the scale of `system.fill`.

Four limits can make a node full. Above the fill 1, each of them is measured in two ways:

    limit      soft fill: growth of the data            hard fill: what is really left
    maxmemory  since `maxmemory`
    machine    since the machine has become full        the last free memory of the fullest voter
    quota      since `disk.quota` has been reached
    disk       since the next snapshot may not fit      the first half of `disk.reserve`

The soft fill changes only with the data, and can exceed 2. The hard fill also jumps with snapshots and with
other programs, and no write that adds data can succeed at 2.
"""

from typing import Final, NamedTuple

from ironkv.system import clock
from ironkv.system.fill import SpaceLimit

PEAK_S: Final = 5.0


class Scarcity(NamedTuple):
    """One measurement of all limits. Its fills are the highest ones."""

    soft_fill: float = 0.0
    hard_fill: float = 0.0
    limit: SpaceLimit = SpaceLimit.MAXMEMORY
    """The scarcest limit. `capacity` and `margin` belong to it."""
    capacity: int = 0
    """Bytes of data, as in `used_memory`, that the node holds when it is full."""
    margin: int = 0
    """Bytes of data between the soft fills 1 and 2."""
    is_evicting: bool = False
    """Whether the memory is nearly full, and the fills leave out the keys that eviction can free."""

    @property
    def fill(self) -> float:
        return max(self.soft_fill, self.hard_fill)


class RecentPeak:
    """The highest value of the last `PEAK_S` to twice that time.

    Celery pops a job, and stores it again a moment later. The memory in between is not free.
    """

    def __init__(self) -> None:
        self._earlier = self._latest = 0.0
        self._ends_s = 0.0

    def update(self, value: float) -> float:
        """Note a value, and return the peak."""
        if (now_s := clock.boot_s()) >= self._ends_s:
            self._earlier = self._latest if now_s < self._ends_s + PEAK_S else 0.0
            self._latest = 0.0
            self._ends_s = now_s + PEAK_S
        self._latest = max(self._latest, value)
        return max(self._earlier, self._latest)
