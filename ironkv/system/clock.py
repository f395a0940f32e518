"""Clocks: the only source of time in a process, and the cluster clock by which keys expire.

Code in a node or a proxy reads the time only through this module, as in `clock.boot_s()`. So a test can
control all time by injecting another `Clock`. Always call the functions through the module, and do not import
or store them: a stored reference would keep reading the old clock.

The leader stamps each log entry with the *cluster time*, and all replicas expire keys by these timestamps.
`ClusterClock` derives that time from the system clocks of a majority of the voters, which report them to each
other. So one machine with a wrong clock cannot make keys expire early.

In the methods of `ClusterClock`, all times are in ms. `now` is the reading of this machine's monotonic clock,
`wall` is the reading of its system clock, and `others` are the ids of the other voters.
"""

import os
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

_SOURCE: Final = Path("/sys/devices/system/clocksource/clocksource0/current_clocksource")
_CPU: Final = Path("/proc/cpuinfo")
_SOURCES_OF_GUESTS: Final = ("kvm-clock", "hyperv", "xen")
"""Prefixes of Linux clock sources that only a hypervisor provides."""

STEP_MIN_MS: Final = 500.0
"""The cluster clock jumps forward once it is more than this many ms behind a majority of the voters."""
FRESH_MS: Final = 1_000.0
"""Age up to which a peer's report of its clock can move the cluster clock."""
FAR_AHEAD_MS: Final = 10_000.0
"""Lead in ms over a majority of the voters' clocks above which the cluster time counts as wrong."""
SLOW_RATE: Final = 0.9
"""Rate of a cluster clock that is ahead of most of its machines."""
AHEAD_MIN_MS: Final = 500.0
AHEAD_FOR_MS: Final = 1_000.0
"""The clock slows down once it has been more than `AHEAD_MIN_MS` ahead for `AHEAD_FOR_MS`."""
PAUSE_MS: Final = 300.0
"""Time between two comparisons of the clocks above which the second one is not trusted."""
_ROUNDING_MS: Final = 0.001
"""Added when the rate changes, so that a rounding error cannot set the clock back."""

_BOOTTIME: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class ThreadTime(NamedTuple):
    """The kernel's account of one thread, in seconds."""

    running_s: float
    waiting_s: float
    """Time in which the thread was ready to run, but all CPUs were busy or its CPU quota was used up."""

    def since(self, earlier: ThreadTime | None) -> ThreadTime:
        """Return the times since an earlier reading. None means that the thread did not exist then."""
        if earlier is None:
            return self
        return ThreadTime(self.running_s - earlier.running_s, self.waiting_s - earlier.waiting_s)


def _read_thread_times() -> dict[int, ThreadTime]:
    """Read `schedstat` of each thread (Linux: Documentation/scheduler/sched-stats.rst)."""
    times = {}
    try:
        for thread in os.listdir("/proc/self/task"):
            with (
                suppress(FileNotFoundError, ProcessLookupError),  # the thread has just exited
                open(f"/proc/self/task/{thread}/schedstat", "rb", buffering=0) as file,
            ):
                running_ns, waiting_ns, *_ = map(int, file.read(200).split())
                if running_ns:  # a kernel that keeps no such account shows zeros
                    times[int(thread)] = ThreadTime(running_ns / 1e9, waiting_ns / 1e9)
    except OSError, ValueError:
        return {}
    return times


class Clock(NamedTuple):
    """A source of time. Each field is a function, so that a frequent reading runs no Python code."""

    boot_s: Callable[[], float]
    """Monotonic time in seconds, for timeouts and leases.

    This clock never jumps, and keeps counting while the machine is suspended. Otherwise a suspended leader
    would wake up and mistake its expired lease for a valid one.
    """
    wall_s: Callable[[], float]
    """Seconds since the epoch. An operator or NTP may set this time forward or back."""
    stopwatch_ns: Callable[[], int]
    """Nanoseconds for measuring how long a piece of work takes. Only differences have a meaning."""
    stopwatch_s: Callable[[], float]
    """The same stopwatch in seconds."""
    cpu_s: Callable[[], float]
    """Seconds of CPU time that the calling thread has used."""
    other_cpu_s: Callable[[], float]
    """Seconds of CPU time that all other threads of the process have used."""
    process_cpu_s: Callable[[], float]
    """Seconds of CPU time that the whole process has used."""
    sleep: Callable[[float], None]
    """Blocks the calling thread for the given seconds."""
    thread_times: Callable[[], dict[int, ThreadTime]]
    """Times of this process's threads by their ids; empty if the system does not report them."""


SYSTEM: Final = Clock(
    boot_s=partial(time.clock_gettime, _BOOTTIME),
    wall_s=time.time,
    stopwatch_ns=time.perf_counter_ns,
    stopwatch_s=time.perf_counter,
    cpu_s=time.thread_time,
    other_cpu_s=lambda: time.process_time() - time.thread_time(),
    process_cpu_s=time.process_time,
    sleep=time.sleep,
    thread_times=_read_thread_times,
)
"""The clock of the operating system."""

boot_s, wall_s, stopwatch_ns, stopwatch_s, cpu_s, other_cpu_s, process_cpu_s, sleep, thread_times = SYSTEM


@contextmanager
def injected(clock: Clock) -> Iterator[None]:
    """Make `clock` the clock of this process during the block."""
    global boot_s, wall_s, stopwatch_ns, stopwatch_s, cpu_s, other_cpu_s, process_cpu_s, sleep, thread_times
    before = Clock(
        boot_s, wall_s, stopwatch_ns, stopwatch_s, cpu_s, other_cpu_s, process_cpu_s, sleep, thread_times
    )
    boot_s, wall_s, stopwatch_ns, stopwatch_s, cpu_s, other_cpu_s, process_cpu_s, sleep, thread_times = clock
    try:
        yield
    finally:
        boot_s, wall_s, stopwatch_ns, stopwatch_s, cpu_s, other_cpu_s, process_cpu_s, sleep, thread_times = (
            before
        )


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
    """Return whether a hypervisor may pause this machine together with `boot_ms`. If so, leases are not safe.

    The result is False only if the machine shows that it has no hypervisor, which takes the flags of an x86
    CPU. Other CPUs, such as ARM, look the same in a guest. A hypervisor can hide its flag, so its clock
    source counts too.
    """
    try:
        with _CPU.open() as lines:
            flags = next((line.split() for line in lines if line.startswith("flags")), None)
    except OSError:
        return True
    return flags is None or "hypervisor" in flags or source().startswith(_SOURCES_OF_GUESTS)


def wall_ms() -> float:
    """Return this machine's wall clock time in milliseconds since the epoch."""
    return wall_s() * 1000.0


class ClusterClock:
    """Clock for the timestamps of log entries. It follows the majority of the voters, and never goes back.

    One machine's system clock may be wrong, or may be changed while the node runs. So a new leader starts
    from the latest time that the system clocks of a majority of all voters have reached, or from the previous
    leader's time if that is later. From there, the leader's monotonic clock advances the time. As a result,
    one clock of three that is a year ahead expires no keys, and a TTL never grows at a failover.

    If the clocks of a majority are set forward, the cluster time jumps forward immediately. The remaining TTL
    of every existing key shrinks by the size of the jump. Delaying the jump would not help: the same TTLs
    would shrink later, and so would those of all keys written during the delay.

    If the clocks of a majority are set back, the cluster time cannot follow: going back would revive expired
    keys, and standing still would keep locks from expiring. So it runs 10 % slower (`SLOW_RATE`) until the
    machines have caught up.
    """

    def __init__(self, now: float, wall: float) -> None:
        self.rate = 1.0
        self.offset_ms = wall - now
        """The cluster time is `rate` times the monotonic clock, plus this."""
        self.ahead_ms = 0.0
        """Lead in ms that the leader's clock is working off by running slowly; 0 at its normal rate."""
        self.skew_ms = 0.0
        """Time by which the leader's clock was ahead of most voters at the last comparison, else 0."""
        self._reports: dict[str, tuple[float, float]] = {}
        """Each peer's last report: (its system clock minus monotonic clock, monotonic time of arrival)."""
        self._floor = -inf
        """Minimum of `offset_ms` at the next election: the last leader's time minus the monotonic clock."""
        self._newest_ms = -inf
        """Highest time of a leader that `_floor` accounts for."""
        self._leads = False
        self._paced_at = -inf
        self._ahead_since = inf
        """Monotonic time since which each call of `pace` has found the clock ahead."""
        self.last_shown = (0, 0.0)
        """Term and cluster time in ms of the latest reading of a leader's clock that this node knows."""

    def heard(self, peer: str, wall: float, now: float) -> None:
        """Record the wall clock time that a peer reported."""
        self._reports[peer] = wall - now, now

    def heard_leader(self, cluster_ms: float, now: float) -> None:
        """Record a time that a leader has sent. If this node becomes leader, it starts no earlier."""
        if self._leads:
            behind_ms = cluster_ms - (self.rate * now + self.offset_ms)
            if behind_ms > 0:
                self.offset_ms += behind_ms
                self.skew_ms += behind_ms
            return
        if cluster_ms > self._newest_ms:
            # The leader's clock may be running slowly, and this node cannot tell that from a delayed message.
            # So lower the floor by the most that a slow clock can have lost since the last message. Otherwise
            # the next election would put the cluster's time ahead again.
            self._floor -= (cluster_ms - self._newest_ms) * (1 / SLOW_RATE - 1)
            self._newest_ms = cluster_ms
        if cluster_ms - now > self._floor:
            self._floor = cluster_ms - now
        # Until it is elected, a node follows the leader's time, because its own clock may be ahead.
        self.offset_ms = self._floor

    def note_shown(self, term: int, cluster_ms: float) -> None:
        """Record that the clock of the leader of `term` has shown this time."""
        self.last_shown = max(self.last_shown, (term, cluster_ms))

    def anchor(self, now: float, wall: float, others: Collection[str]) -> float:
        """Set the cluster time when this node is elected. `others` are the ids of the other voters.

        The time becomes the latest one that a majority of the voters' clocks has reached, but no less than
        the previous leader's time. Return by how many ms this machine's system clock is ahead of the new
        cluster time.
        """
        # After a slow election, too few reports may be fresh. The earliest clock expires nothing wrongly.
        earliest = min(self._offsets(now, wall, others, missing=inf))
        self.offset_ms = max(self._reached(now, wall, others), earliest, self._floor)
        self._leads = True
        self.skew_ms = self._lead_ms(now, wall, others)
        return wall - now - self.offset_ms

    def step_down(self, now: float) -> None:
        """Stop leading. If this node is elected again, its clock will not start below the current time."""
        self._set_rate(1.0, now)
        self._leads = False
        self._floor = self.offset_ms
        self._newest_ms = now + self.offset_ms
        self.ahead_ms = 0.0
        self.skew_ms = 0.0

    def catch_up(self, now: float, wall: float, others: Collection[str]) -> float:
        """Step a leader's clock forward if most voters are ahead of it. Return the step in ms, or 0."""
        behind_ms = now + self._reached(now, wall, others) - (self.rate * now + self.offset_ms)
        if behind_ms <= STEP_MIN_MS:
            return 0.0
        self.offset_ms += behind_ms
        return behind_ms

    def pace(self, now: float, wall: float, others: Collection[str]) -> None:
        """Choose the rate of a leader's clock. `others` are the other voters. Call it ten times a second."""
        ahead_ms = self._lead_ms(now, wall, others)
        # After a pause of this node, the reports of its peers are old, and their clocks only seem behind.
        has_paused = now - self._paced_at > PAUSE_MS
        self.skew_ms = min(ahead_ms, self.skew_ms) if has_paused else ahead_ms
        if ahead_ms <= AHEAD_MIN_MS or has_paused:
            self._ahead_since = inf
        elif self._ahead_since == inf:
            self._ahead_since = now
        self._paced_at = now
        is_slow = ahead_ms > 0 and (self.rate < 1 or now - self._ahead_since >= AHEAD_FOR_MS)
        self._set_rate(SLOW_RATE if is_slow else 1.0, now)
        self.ahead_ms = ahead_ms if is_slow else 0.0

    @property
    def is_far_ahead(self) -> bool:
        """Whether this node leads, and the cluster time is over 10 s ahead of most voters' clocks."""
        return self.skew_ms > FAR_AHEAD_MS

    def _reached(self, now: float, wall: float, others: Collection[str]) -> float:
        """Return the latest time that the clocks of a majority have reached, minus the monotonic time `now`.

        For example, with three clocks at 10:00, 10:01 and 23:00, that time is 10:01. A voter without a recent
        report counts as infinitely far behind. If such a voter were ignored instead, a single wrong clock
        could move the time forward while one of three nodes is down. The result is -inf if fewer than a
        majority have reported.
        """
        offsets = self._offsets(now, wall, others, missing=-inf, since=now - FRESH_MS)
        return offsets[(len(offsets) - 1) // 2]

    def _lead_ms(self, now: float, wall: float, others: Collection[str]) -> float:
        """Return by how many ms the cluster time is ahead of the clocks of a majority of the voters, or 0.

        The leader slows the cluster time down while it is ahead. A voter without a recent report of its clock
        counts as not being behind, so it never causes such a slowdown.

        A report is recent if it is at most `FRESH_MS` older than the newest report. Its age is not measured
        from `now`, because reports arrive with heartbeats. If those are more than `FRESH_MS` apart, all
        reports would become too old in between, and the result would drop to 0.
        """
        newest = max([self._reports[peer][1] for peer in others if peer in self._reports], default=now)
        offsets = self._offsets(now, wall, others, missing=inf, since=newest - FRESH_MS)
        return max(0.0, self.rate * now + self.offset_ms - (now + offsets[len(offsets) // 2]))

    def _offsets(
        self, now: float, wall: float, others: Collection[str], *, missing: float, since: float = -inf
    ) -> list[float]:
        """Return each voter's system time minus this node's monotonic time, in ms and in ascending order.

        The list includes this node. If a voter has not reported its clock since the monotonic time `since`,
        the list has the value `missing` in its place.
        """
        offsets = [wall - now]
        for peer in others:
            offset, heard_at = self._reports.get(peer, (missing, now))
            offsets.append(offset if heard_at >= since else missing)
        return sorted(offsets)

    def _set_rate(self, rate: float, now: float) -> None:
        if rate != self.rate:
            self.offset_ms += (self.rate - rate) * now + _ROUNDING_MS
            self.rate = rate

    def now_ms(self, now: float) -> int:
        """Return the cluster time in whole milliseconds since the epoch."""
        return int(self.rate * now + self.offset_ms)

    def follower_ms(self, now: float, wall: float) -> float:
        """Return the time in ms that a follower reports to clients, for example in the reply to TIME.

        Normally this is the follower's own system time, `wall`. The follower also has an estimate of the
        leader's time, but that estimate jitters with the network delay. The estimate is returned only if it
        differs from `wall` by more than `STEP_MIN_MS`. The local clock is then probably wrong, and clients
        would compute wrong deadlines from it.
        """
        has_heard_leader = self.last_shown[0] > 0
        leader_ms = now + self.offset_ms
        if has_heard_leader and abs(leader_ms - wall) > STEP_MIN_MS:
            return leader_ms
        return wall

    def now_us(self, now: float) -> int:
        """Return the cluster time in whole microseconds since the epoch."""
        return int((self.rate * now + self.offset_ms) * 1000)


def seconds_to_lose(ms: float) -> int:
    """Return the whole seconds that a cluster clock needs to lose `ms` by running slowly."""
    return max(1, round(ms / (1 - SLOW_RATE) / 1000))
