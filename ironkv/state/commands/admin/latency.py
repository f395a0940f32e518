"""Latency spikes by event, which the command LATENCY shows."""

from collections import deque
from typing import Final

SAMPLES: Final = 160
"""Samples kept of each event (latency.h)."""
EVENTS: Final = {
    "aof-fsync-always": "a write of the log with its fsync. Every write command waits for it: check the disk",
    "command": "a command whose run time grows with its arguments or data. SLOWLOG shows which one",
    "commit": "the wait until a majority has stored a write. Check the other nodes' disks and the network",
    "event-loop": "a delay of the node's event loop: a slow command, a snapshot, or an overloaded CPU",
    "expire-cycle": "the deletion of expired keys, for example when very many expire at the same time",
    "fast-command": "a command that is normally fast: the CPU is overloaded, or the value is very large",
}
"""Monitored events, with the cause and the advice for LATENCY DOCTOR."""


class LatencyEvent:
    """Latency spikes of one event: the worst one of each second."""

    def __init__(self) -> None:
        self.samples: deque[tuple[int, int]] = deque(maxlen=SAMPLES)
        """(Unix time, milliseconds), oldest first."""
        self.worst_ms = 0

    def note(self, at_s: int, ms: int) -> None:
        self.worst_ms = max(self.worst_ms, ms)
        if self.samples and self.samples[-1][0] == at_s:
            ms = max(ms, self.samples.pop()[1])
        self.samples.append((at_s, ms))


class Latencies:
    """Latency spikes by event name."""

    def __init__(self) -> None:
        self.min_ms = 0
        """Threshold in milliseconds; 0 records nothing (`latency.monitor_threshold_ms`)."""
        self.events: dict[str, LatencyEvent] = {}

    def note(self, event: str, ms: float, at_s: float) -> None:
        """Record a duration if it reaches the threshold. `at_s` is the Unix time."""
        if self.min_ms and ms >= self.min_ms:
            self.events.setdefault(event, LatencyEvent()).note(int(at_s), int(ms))
