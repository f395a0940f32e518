"""Cron: runs Raft's timer and the periodic jobs of a node, like `serverCron` in Redis.

One timer of the event loop drives both. Each firing is a *turn*, which first lets Raft send heartbeats or
start an election, and then runs the jobs that are due. The timer is guarded work, because a node without it
would take no part in Raft. Each job is contained work (`replication.scheduler`).
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.replication.scheduler import Scheduler

LATE_S: Final = 0.02
"""Delay of the timer in seconds above which arrived messages are read first."""


@dataclass(slots=True)
class _JobGroup:
    """Jobs that always run in the same turn, so that one comparison tells whether any of them is due."""

    interval_s: float
    jobs: list[Callable[[], None]]
    due_s: float = -inf


class Cron:
    """Runs Raft's timer when it is due, and each job at its interval."""

    def __init__(
        self,
        scheduler: Scheduler,
        run_raft_timer: Callable[[float], float],
        pause_min_ms: float,
    ) -> None:
        """Create the cron without any jobs.

        `run_raft_timer` is called in each turn. Its argument says by how many ms the turn is late, because
        the event loop was blocked. A delay of up to `pause_min_ms` is passed as 0. It returns the ms until
        the next turn.
        """
        self._scheduler = scheduler
        self._run_raft_timer = run_raft_timer
        self.now_s = clock.boot_s()
        """Monotonic time of the last turn in seconds. It is cheaper to read than the clock."""
        self.delay_s = 0.0
        """Seconds by which the last turn was late."""
        self.elapsed_s = 0.0
        """Seconds between the last two turns, without a pause of the event loop."""
        self._pause_min_ms = pause_min_ms
        self._due_s = 0.0
        self._wait_ms = 50.0
        """Milliseconds from this turn to the next one."""
        self._groups: list[_JobGroup] = []

    def every(self, interval_s: float, job: Callable[[], None]) -> None:
        """Run `job` at intervals of at least `interval_s` seconds.

        With 0, the job runs in each turn, which is every 100 ms or more often. An exception in a job is
        reported, but does not stop the node, and the job runs again when it is next due.
        """
        for group in self._groups:
            if (group.interval_s, group.due_s) == (interval_s, -inf):  # it has not run yet
                group.jobs.append(job)
                return
        self._groups.append(_JobGroup(interval_s, [job]))

    def start(self) -> None:
        self.now_s = clock.boot_s()
        self._due_s = self.now_s
        self._scheduler.guard(self._timer)

    def _timer(self) -> None:
        """Run the next turn. If the timer is late, first let the event loop read the sockets.

        The event loop runs timers before it reads sockets. So after a pause, a follower would otherwise start
        an election although the leader's heartbeats are already waiting in its socket.
        """
        if clock.boot_s() - self._due_s > LATE_S:
            # The second callback runs after the event loop has polled the sockets.
            self._scheduler.run_soon(lambda: self._scheduler.run_soon(self._turn))
        else:
            self._turn()

    def _turn(self) -> None:
        now_s = clock.boot_s()
        # Measure here, not in `_timer`: reading what has arrived may take long, for example a large command.
        self._run_due(now_s, max(now_s - self._due_s, 0.0))
        self._due_s = now_s + self._wait_ms / 1000.0  # the time that this turn takes counts as a pause, too
        self._scheduler.run_later(self._wait_ms, self._timer)

    def _run_due(self, now_s: float, delay_s: float) -> None:
        pause_s = delay_s if 1000 * delay_s > self._pause_min_ms else 0.0
        self.elapsed_s = now_s - self.now_s - pause_s
        self.now_s = now_s
        self.delay_s = delay_s
        self._wait_ms = self._run_raft_timer(1000 * pause_s)
        for group in self._groups:
            if now_s < group.due_s:
                continue
            group.due_s = now_s + group.interval_s
            for job in group.jobs:
                try:
                    job()
                except Exception as error:
                    self._scheduler.report(job, error)
