"""Clocks: the node's steady clock, and the cluster clock, which a wrong clock of one machine cannot shift.

`boot_ms` continues while the machine sleeps (CLOCK_BOOTTIME). Otherwise a suspended leader would wake up with
a lease that it takes for valid. `ClusterClock` gives a leader the time for expiry.
"""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path
from typing import Final

_SOURCE: Final = Path("/sys/devices/system/clocksource/clocksource0/current_clocksource")
STOPPABLE: Final = ("kvm-clock", "hyperv", "xen")
"""Prefixes of Linux clock sources that stop while a hypervisor pauses the machine."""

_BOOTTIME: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


boot_s: Final = partial(time.clock_gettime, _BOOTTIME)
"""Returns the seconds of a clock that never jumps and that includes suspension."""


def boot_ms() -> float:
    """Return the milliseconds of a clock that never jumps and that includes suspension."""
    return boot_s() * 1000.0


def source() -> str:
    """Return the name of the kernel's clock source, or an empty string if the system does not report it."""
    try:
        return _SOURCE.read_text().strip()
    except OSError:
        return ""


def may_stop() -> bool:
    """Return whether `boot_ms` stops while a hypervisor pauses this machine. If so, leases are not safe."""
    return source().startswith(STOPPABLE)


def wall_ms() -> float:
    """Return this machine's wall clock time in milliseconds since the epoch."""
    return time.time() * 1000.0


class ClusterClock:
    """The clock for a leader's entries. An election sets it, and then it runs steadily.

    One machine's system clock may be wrong, or may be changed while the node runs. So a new leader does not
    use its own clock alone. It takes the lower median of its own time and the times that its peers last
    reported. It never takes less than the time of an earlier leader. After that, only the steady clock
    advances it.
    So one clock of three that is a year ahead expires nothing, and a time to live never rises at a failover.
    """

    def __init__(self, now: float, wall: float) -> None:
        self.offset_ms = wall - now
        self._peers: dict[str, float] = {}
        self._floor = float("-inf")
        self._anchored = False
        self.last_shown = (0, 0.0)
        """Term and cluster time in ms of the latest reading of a leader's clock that this node knows."""

    def heard(self, peer: str, wall: float, now: float) -> None:
        """Record the wall clock time that a peer reported."""
        self._peers[peer] = wall - now

    def heard_leader(self, cluster_ms: float, now: float) -> None:
        """Record the leader's cluster time, which is the minimum from now on."""
        self._floor = max(self._floor, cluster_ms - now)
        # Until it is elected, a node follows the leader's time, because its own clock may be ahead.
        self.offset_ms = max(self.offset_ms, self._floor) if self._anchored else self._floor

    def note_shown(self, term: int, cluster_ms: float) -> None:
        """Record that the clock of the leader of `term` has shown this time."""
        self.last_shown = max(self.last_shown, (term, cluster_ms))

    def anchor(self, now: float, wall: float) -> float:
        """Set the cluster time at an election.

        Return by how many ms this machine's own clock is ahead of it.
        """
        offsets = sorted([*self._peers.values(), wall - now])
        self.offset_ms = max(offsets[(len(offsets) - 1) // 2], self._floor)
        self._anchored = True
        return wall - now - self.offset_ms

    def now_ms(self, now: float) -> int:
        """Return the cluster time in whole milliseconds since the epoch."""
        return int(now + self.offset_ms)

    def now_us(self, now: float) -> int:
        """Return the cluster time in whole microseconds since the epoch."""
        return int((now + self.offset_ms) * 1000)
