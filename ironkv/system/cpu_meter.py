"""CPU meter: the percentage of one core that this process uses, now and over the last five minutes.

A node or a proxy serves all its clients on one core, so this percentage shows how close it is to its maximum
throughput. All threads count, as in `top`. The value can slightly exceed 100 %, because the threads that
write to the disk run in parallel with the event loop.
"""

from collections import deque
from typing import Final, NamedTuple

from ironkv.system import clock

SAMPLE_EVERY_S: Final = 1.0
CURRENT_S: Final = 5.0
"""Seconds over which `CpuMeter.current_percent` is averaged."""
SUSTAINED_S: Final = 300.0
"""Seconds over which `CpuMeter.sustained_percent` is averaged. A burst or a snapshot is usually shorter."""


class _CpuSample(NamedTuple):
    at_s: float
    """Monotonic time."""
    used_s: float
    """CPU time of the process since its start."""


class CpuMeter:
    """CPU use of this process in percent of one core. The owner must call `sample` regularly."""

    def __init__(self) -> None:
        self._samples: deque[_CpuSample] = deque()
        self.current_percent = 0
        """Average of the last `CURRENT_S`, or of the time since the first sample if that is shorter."""
        self.sustained_percent = 0
        """Average of the last `SUSTAINED_S`; 0 until the samples cover that much time."""

    def sample(self, now_s: float) -> None:
        """Update both percentages at the monotonic time `now_s`, at most once in `SAMPLE_EVERY_S`."""
        samples = self._samples
        if samples and now_s - samples[-1].at_s < SAMPLE_EVERY_S:
            return
        newest = _CpuSample(now_s, clock.process_cpu_s())
        samples.append(newest)
        if len(samples) == 1:
            return
        while now_s - samples[1].at_s >= SUSTAINED_S:
            samples.popleft()
        oldest = samples[0]
        recent = next((each for each in reversed(samples) if now_s - each.at_s >= CURRENT_S), oldest)
        self.current_percent = _percent(recent, newest)
        if now_s - oldest.at_s >= SUSTAINED_S:
            self.sustained_percent = _percent(oldest, newest)


def _percent(earlier: _CpuSample, later: _CpuSample) -> int:
    return round(100 * (later.used_s - earlier.used_s) / (later.at_s - earlier.at_s))
