"""Measures how long this node waits for a CPU core, and tells which delays that waiting explains.

A node times a disk write from its start until the node sees its end. If other programs take all of the CPU,
the node sees the end late, and a write of 1 ms seems to take 400 ms. The health checks would then blame the
disk, and their error would stop a rolling restart for ten minutes.

So once a second, the node reads how long its threads were ready to run but had no core. The delays of that
second are left out of the latencies if the waiting accounts for at least half of them:

    case                              slow writes    waiting    verdict
    other programs take the CPU          0.4 s        0.7 s     left out
    a slow disk                          0.9 s          0 s     counted
    a hanging disk on a busy machine       8 s          1 s     counted

Only Linux reports the waiting time. On other systems, all delays count.
"""

from collections import deque
from typing import Final, NamedTuple

from ironkv.histogram import Histogram
from ironkv.system import clock

SAMPLE_EVERY_S: Final = 1.0
SAMPLES: Final = 60
CURRENT_S: Final = 5.0
"""Seconds over which `CpuWait.percent` is averaged."""
SLOW_US: Final = 50_000
"""Latency below which no health check warns, so that nothing needs an explanation."""
EXPLAINING_SHARE: Final = 0.5
"""Share of a delay that the node must have waited for a core, to explain the delay."""
SHORT_SHARE: Final = 0.3
"""Share of the time in which a node must wait for a core, to be short of CPU even without slow requests."""


class _WaitSample(NamedTuple):
    elapsed_s: float
    waited_s: float


class CpuWait:
    """The time in which this process had work, but no core. Its owner calls `sample` once a second."""

    def __init__(self) -> None:
        self._samples: deque[_WaitSample] = deque(maxlen=SAMPLES)
        self._sampled_s = clock.boot_s()
        self._threads: dict[int, clock.ThreadTime] = {}
        self._latencies: list[OwnLatencies] = []
        self.short_s = 0.0
        """Total length of the samples in which the process waited much, or in which that explains a delay."""

    def filter(self, measured: Histogram, *, overlap: bool = False) -> OwnLatencies:
        """Return latencies that follow `measured`. Set `overlap` if several of them can run at one time."""
        self._latencies.append(OwnLatencies(measured, overlap=overlap))
        return self._latencies[-1]

    def sample(self) -> None:
        now_s = clock.boot_s()
        before = self._threads
        self._threads = clock.thread_times()
        # Not the sum of the threads, because they often wait at the same time.
        waits = [now.since(before.get(thread)).waiting_s for thread, now in self._threads.items() if before]
        newest = _WaitSample(now_s - self._sampled_s, max(waits, default=0.0))
        self._samples.append(newest)
        self._sampled_s = now_s
        has_explained = [each.take_new(self) for each in self._latencies]
        if any(has_explained) or newest.waited_s >= SHORT_SHARE * newest.elapsed_s:
            self.short_s += newest.elapsed_s

    @property
    def percent(self) -> int:
        """Share of the last seconds in which the process waited for a core."""
        recent = self._last(CURRENT_S)
        return round(100 * recent.waited_s / max(recent.elapsed_s, CURRENT_S))

    def explains(self, delay_s: float) -> bool:
        """Return whether waiting for a core explains a delay that has ended during the newest sample."""
        if not self._samples:
            return False
        return self._last(self._samples[-1].elapsed_s + delay_s).waited_s >= EXPLAINING_SHARE * delay_s

    def _last(self, seconds: float) -> _WaitSample:
        """Return the sum of the newest samples that cover `seconds`."""
        elapsed_s = waited_s = 0.0
        for each in reversed(self._samples):
            if elapsed_s >= seconds:
                break
            elapsed_s += each.elapsed_s
            waited_s += each.waited_s
        return _WaitSample(elapsed_s, waited_s)


class OwnLatencies:
    """The latencies in µs of a histogram, without the slow ones that waiting for a core explains."""

    def __init__(self, measured: Histogram, *, overlap: bool) -> None:
        self._measured = measured
        self._overlap = overlap
        self._seen = measured.copy()
        self.kept = measured.copy()

    def take_new(self, wait: CpuWait) -> bool:
        """Take the values since the last call. Return whether any of them were left out."""
        now = self._measured.copy()
        new = [*now.since(self._seen).buckets()]
        self._seen = now
        slow = [(us, count) for us, count in new if us > SLOW_US]
        delay_us = slow[-1][0] if slow and self._overlap else sum(us * count for us, count in slow)
        is_explained = bool(slow) and wait.explains(delay_us / 1e6)
        for us, count in new:
            if us <= SLOW_US or not is_explained:
                self.kept.add(us, count)
        return is_explained
