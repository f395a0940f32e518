"""Stall meter: measures for what fraction of the time this node's process is frozen.

A process can stand still although it has work to do. For example, a hypervisor gives its CPU to another
machine, its pages are swapped out, or it gets SIGSTOP. Each pause may be too short to cause an election, but
if the node leads, every write waits for it. Such a leader should hand over (`automatic_transfer`).

The meter adds up how late a timer fires. That alone cannot tell a stalled node from a busy one,
so the meter subtracts the time in which the process was running or waiting for a CPU. These examples show how
one second is spent:

    case                              timer late   running   waiting   stalled
    a long script                         0.9 s     1.0 s       0 s       0 s
    all nodes on an overloaded machine    0.7 s     0.2 s     0.8 s       0 s
    a saturated CPU quota of 10 %         0.6 s     0.1 s     0.9 s       0 s
    SIGSTOP for 180 ms of every 200       0.8 s    0.05 s       0 s    0.75 s

Waiting for a CPU must not count. A leader has more work than its followers, so if all nodes have the same CPU
quota, only the leader exhausts it and has to wait. Handing over would not help, because the next leader would
wait just as long.

A healthy node must not wake up only to measure this, so the meter normally looks at the timer of the cron.
That timer misses much of a short pause, and its interval depends on the node's role. So after any delay, the
meter uses a timer of its own for a few seconds. It also sets that timer once for each sample, because pauses
that recur at the interval of the cron never delay the cron.

Only Linux reports the waiting time. On other systems, no node ever counts as stalled.
"""

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.replication.cron import Cron
    from ironkv.replication.scheduler import Scheduler

PROBE_S: Final = 0.04
"""Interval of the meter's own timer."""
SUSPICIOUS_S: Final = 0.01
"""Delay from which that timer keeps running."""
SAMPLE_S: Final = 1.0
"""Minimum seconds between two readings of the threads' times."""
SAMPLES: Final = 3
"""Number of samples that the results cover. So a single pause, however long, is soon forgotten."""
STALLED_SHARE: Final = 0.3
"""Share of the time that a node must stand still to count as stalled."""
STEADY_SHARE: Final = 0.1
"""Share below which a node runs steadily enough to take over the leadership."""
BUSY_SHARE: Final = 0.2
"""Fraction of a core from which a node counts as busy, and never as stalled.

A CPU quota that is enforced from outside, as for a virtual machine, looks like a stall from within. Without
this limit, a leader that merely uses up such a quota would hand over.
"""


class _StallSample(NamedTuple):
    elapsed_s: float
    stalled_s: float
    running_s: float
    """CPU time of all threads."""


class StallMeter:
    """Share of the last few seconds in which this process stood still."""

    def __init__(self, scheduler: Scheduler, cron: Cron) -> None:
        self._scheduler = scheduler
        self._cron = cron
        self._samples: deque[_StallSample] = deque(maxlen=SAMPLES)
        self._sampled_s = 0.0
        self._threads: dict[int, clock.ThreadTime] = {}
        """Times of the threads at `_sampled_s`."""
        self._due_s: float | None = None
        """Monotonic time for which the meter's own timer is set, or None."""
        self._late_s = 0.0
        """Sum of the timer's delays since `_sampled_s`."""
        self._suspicious_until_s = 0.0

    def start(self) -> None:
        self._sampled_s = clock.boot_s()
        self._threads = clock.thread_times()
        self._cron.every(0.0, self._on_turn)

    @property
    def share(self) -> float:
        """Share of the recent time in which the process stood still, from 0 to 1."""
        return self._share_of(sum(each.stalled_s for each in self._samples))

    @property
    def is_stalled(self) -> bool:
        running = self._share_of(sum(each.running_s for each in self._samples))
        return self.share >= STALLED_SHARE and running < BUSY_SHARE

    @property
    def is_steady(self) -> bool:
        return self.share < STEADY_SHARE

    def _share_of(self, seconds: float) -> float:
        return seconds / sum(each.elapsed_s for each in self._samples) if self._samples else 0.0

    def _set_timer(self, now_s: float) -> None:
        self._due_s = now_s + PROBE_S
        self._scheduler.call_later(PROBE_S, self._on_timer)

    def _on_turn(self) -> None:
        if self._due_s is None:
            self._add_delay(self._cron.delay_s, self._cron.now_s)

    def _on_timer(self) -> None:
        assert self._due_s is not None
        now_s = clock.boot_s()
        delay_s = max(now_s - self._due_s, 0.0)
        self._due_s = None
        self._add_delay(delay_s, now_s)

    def _add_delay(self, delay_s: float, now_s: float) -> None:
        self._late_s += delay_s
        if delay_s >= SUSPICIOUS_S:
            self._suspicious_until_s = now_s + SAMPLES * SAMPLE_S
        is_sample_due = now_s - self._sampled_s >= SAMPLE_S
        if is_sample_due:
            self._take_sample(now_s)
        if is_sample_due or now_s < self._suspicious_until_s:
            self._set_timer(now_s)

    def _take_sample(self, now_s: float) -> None:
        before = self._threads
        self._threads = clock.thread_times()
        if before and self._threads:
            spent = [now.since(before.get(thread)) for thread, now in self._threads.items()]
            # The event loop can be late for its own thread, or for another one that holds the interpreter's
            # lock. The sum of all threads would be too much, because they often wait at the same time.
            explained_s = sum(sorted(each.running_s + each.waiting_s for each in spent)[-2:])
            stalled_s = max(self._late_s - explained_s, 0.0)
            self._samples.append(
                _StallSample(now_s - self._sampled_s, stalled_s, sum(each.running_s for each in spent))
            )
        else:
            self._samples.clear()
        self._sampled_s = now_s
        self._late_s = 0.0
