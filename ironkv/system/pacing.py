"""Pacing: shares the event loop between clients and background work, such as writing a snapshot.

Background work runs in slices of about 1 ms, with a pause after each in which clients are served. The length
of the pause depends on the *load*, which says how busy the clients keep the event loop. The load is the CPU
time used during the recent pauses, divided by their duration. Under a low load, the background work gets half
of the time. Under a high load it gets a twentieth, so that it still finishes. The load is measured as CPU
time rather than in requests, because one request can cost a thousand times more than another.
"""

from typing import Final

from ironkv.system import clock

SLICE_MS: Final = 1.0
SLICE_MAX_MS: Final = 10.0
"""Maximum ms of a slice. A slice grows if clients have made the previous pause longer than planned."""
PAUSE_MS: Final = 1.0
LIGHT_LOAD: Final = 0.4
"""Load up to which the pause is `PAUSE_MS`."""
BUSY_PAUSE_MS: Final = 20.0
FULL_LOAD: Final = 0.8
"""Load from which the pause is the longest. It is below 1, because even a saturated node waits for disks."""
HURRIED_PAUSE_MS: Final = 6.0
"""Longest pause in ms of work that must keep up with the clients."""
TIMER_SLACK_MS: Final = 1.0
"""Time in ms by which a timer of an idle event loop may be late."""
WINDOW_MS: Final = 100.0
"""Approximate time in ms over which the load is averaged."""


class Pacer:
    """Pace of one piece of background work. The caller reports the beginning and the end of each slice."""

    def __init__(self) -> None:
        self._load = 0.0
        self._pause_ms = PAUSE_MS
        self._ended_ms = clock.boot_ms()
        self._ended_cpu_s = clock.cpu_s()

    def begin_slice(self) -> float:
        """Return the ms for which the slice may run."""
        paused_ms = clock.boot_ms() - self._ended_ms
        used_ms = min(1000 * (clock.cpu_s() - self._ended_cpu_s), paused_ms)
        # The loop is never idle while a timer is overdue. The rest of such a pause is time that the node did
        # not get, as in a container with a quarter of a core, and must not make it seem idle.
        available_ms = min(paused_ms, max(used_ms, self._pause_ms + TIMER_SLACK_MS))
        self._load = (self._load * WINDOW_MS + used_ms) / (WINDOW_MS + available_ms)
        # Long pipelines make a pause much longer than it was meant to be. The work keeps its share anyway.
        overrun = used_ms / max(self._pause_ms, HURRIED_PAUSE_MS)
        return min(SLICE_MS * max(overrun, 1.0), SLICE_MAX_MS)

    def end_slice(self, longest_ms: float) -> float:
        """Return the ms of the pause that follows, which is `longest_ms` under full load."""
        self._ended_ms = clock.boot_ms()
        self._ended_cpu_s = clock.cpu_s()
        pressure = (self._load - LIGHT_LOAD) / (FULL_LOAD - LIGHT_LOAD)
        self._pause_ms = PAUSE_MS + (longest_ms - PAUSE_MS) * min(max(pressure, 0.0), 1.0)
        return self._pause_ms
