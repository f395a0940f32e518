"""Jitter: what the spare follower (`raft.spares`) adds to the latency of a write, if disks or links vary.

Two clusters get the same planted delays (`jitter/sitecustomize.py`), and one client writes to each in turns.
In one cluster, each follower has an idle client, so that neither is ever spare.
"""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from typing import Final, NamedTuple

from bench.goals import Goal
from bench.machine import ROOT
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Cluster

JITTER: Final = Path(__file__).with_name("jitter")
P99_RATIO_MAX: Final = 1.2
STEADY_DISK: Final = "2 0 0 0"
STEADY_LINK: Final = "1 0 0 0"
STALL_S: Final = 0.1
WARM_UP_WRITES: Final = 300
"""Writes before the measurement. A new leader has no spare until it has timed 200 commits."""


class Weather(NamedTuple):
    disk: str = STEADY_DISK
    link: str = STEADY_LINK
    stall_every_s: float = 0.0
    """Seconds between two stalls, which hit the followers in turns; 0 for none."""
    kills: bool = False
    """Whether the follower that is not spare is killed before the last tenth of the writes."""


WEATHERS: Final = {
    "steady: disks 2 ms, links 1 ms": Weather(),
    "disks: log-normal, sigma 0.5": Weather(disk="2 0.5 0 0"),
    "disks: 2 % of the writes take 20 ms more": Weather(disk="2 0.1 0.02 20"),
    "links: log-normal, sigma 0.7": Weather(link="1 0.7 0 0"),
    "a follower stalls for 100 ms each second": Weather(stall_every_s=1.0),
    "a follower dies": Weather(kills=True),
}


class WriteTimes(NamedTuple):
    median_ms: float
    p99_ms: float
    worst_ms: float
    spared_percent: float
    """Share of the commits for which a follower has made no disk write of its own."""


class JitterResult(NamedTuple):
    with_spare: WriteTimes
    without_spare: WriteTimes


class _Writer:
    """A cluster, and the client that writes to its leader."""

    def __init__(self, stack: ExitStack, parent: Path, weather: Weather, *, has_spare: bool) -> None:
        environment = {
            "PYTHONPATH": f"{JITTER}{os.pathsep}{ROOT}",
            "BENCH_DISK": weather.disk,
            "BENCH_LINK": weather.link,
        }
        cluster = stack.enter_context(Cluster(3, parent=parent, environment=environment))
        leader = cluster.wait_for_leader()
        self._followers = cluster.followers(leader)
        self._client: Client = stack.enter_context(leader.connect())
        for follower in self._followers if not has_spare else ():
            stack.enter_context(follower.connect()).call("PING")
        self.pids = [process.pid for each in self._followers if (process := each.process())]
        self.times_ms: list[float] = []
        self._spared_percent: float | None = None

    def write(self) -> None:
        began = time.perf_counter()
        self._client.call("SET", "key", "x" * 64)
        self.times_ms.append(1000 * (time.perf_counter() - began))

    def count_disk_writes(self) -> int:
        """Note how many writes the followers' disks were spared. Return the pid of the busier follower."""
        counts = []
        for follower in self._followers:
            with follower.connect() as client:
                counts.append(int(info(client.call("INFO", "everything"))["ironkv_journal_writes"]))
        self._spared_percent = max(100 * (2 - sum(counts) / len(self.times_ms)), 0.0)
        return self.pids[counts.index(max(counts))]

    def result(self) -> WriteTimes:
        if self._spared_percent is None:
            self.count_disk_writes()
        assert self._spared_percent is not None
        times = sorted(self.times_ms[WARM_UP_WRITES:])
        return WriteTimes(
            times[len(times) // 2], times[len(times) * 99 // 100], times[-1], self._spared_percent
        )


@contextmanager
def _stalls(writers: Sequence[_Writer], every_s: float) -> Iterator[None]:
    """Stop one follower of each cluster at this interval, for `STALL_S`."""
    is_over = threading.Event()

    def stall() -> None:
        for pids in cycle(zip(*(each.pids for each in writers), strict=True)):
            if is_over.wait(every_s):
                return
            for pid in pids:
                os.kill(pid, signal.SIGSTOP)
            time.sleep(STALL_S)
            for pid in pids:
                os.kill(pid, signal.SIGCONT)

    thread = threading.Thread(target=stall)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def _write_in_turns(writers: Sequence[_Writer], count: int) -> None:
    for _ in range(count):
        for writer in writers:
            writer.write()


def _compare(parent: Path, weather: Weather, writes: int) -> JitterResult:
    with ExitStack() as stack:
        writers = [_Writer(stack, parent, weather, has_spare=has_spare) for has_spare in (True, False)]
        if weather.stall_every_s:
            stack.enter_context(_stalls(writers, weather.stall_every_s))
        _write_in_turns(writers, WARM_UP_WRITES + writes * 9 // 10)
        if weather.kills:
            busy = [writer.count_disk_writes() for writer in writers]
            _write_in_turns(writers, writes // 20)  # the counting has ended the spare's time for a moment
            for pid in busy:
                os.kill(pid, signal.SIGKILL)
        _write_in_turns(writers, writes // 10)
        return JitterResult(*(writer.result() for writer in writers))


def measure(
    parent: Path, writes: int, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> dict[str, JitterResult]:
    """Time about `writes` SETs on both clusters, in each weather."""
    found = {}
    for name in filter(is_wanted, WEATHERS):
        own, other = found[name] = _compare(parent, WEATHERS[name], writes)
        log(f"{name}: p99 {own.p99_ms:.1f} ms, and {other.p99_ms:.1f} without a spare")
    return found


def goals(found: dict[str, JitterResult]) -> list[tuple[Goal, float]]:
    return [
        (Goal(f"p99 of a write, to that without a spare ({name})", P99_RATIO_MAX), own.p99_ms / other.p99_ms)
        for name, (own, other) in found.items()
    ]


def answers(found: dict[str, JitterResult]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""

    def times(each: WriteTimes) -> str:
        return f"{each.median_ms:.1f} / {each.p99_ms:.1f} / {each.worst_ms:.0f} ms"

    heads = [
        "planted delays",
        "median / p99 / worst",
        "without a spare",
        "ratio of p99",
        "disk writes spared",
    ]
    return heads, [
        [name, times(own), times(other), f"{own.p99_ms / other.p99_ms:.2f}", f"{own.spared_percent:.0f} %"]
        for name, (own, other) in found.items()
    ]
