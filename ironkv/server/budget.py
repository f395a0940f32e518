"""Budget: limits the time that scripts or slow reads take in one iteration of the event loop.

A node serves clients and sends Raft heartbeats on one thread. Many slow requests in a row would delay the
heartbeats and cause an election. So the code that runs these requests reports their time to a `Budget`. Once
the budget is spent, further slow requests wait until the event loop has served its sockets and timers.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from ironkv.replication.group import Group

SLICE_NS: Final = 100_000_000
"""Nanoseconds of work per iteration after which a running script is aborted, and restarted in a thread."""
TURN_NS: Final = 50_000_000
"""Nanoseconds after which no further work begins, until the event loop has served sockets and timers.

So each script has at least half of `SLICE_NS` for itself.
"""
RENEWED_FROM_NS: Final = 10_000_000
"""Nanoseconds of work from which the budget is refilled. A timer in each iteration would cost too much."""


class Budget:
    """Time budget for one iteration of the event loop."""

    __slots__ = ("_group", "_spent_ns", "_was_emptied", "is_spent", "waiting", "waits_for_heartbeat")

    def __init__(self, group: Group) -> None:
        self._group = group
        self._spent_ns = 0
        self.is_spent = False
        self.waits_for_heartbeat = False
        """Whether the budget counts as spent until `release`, however little work has been done."""
        self.waiting: deque[Callable[[], None]] = deque()
        """Work that waits for the next iteration, oldest first."""
        self._was_emptied = True
        """Whether the last refill has served all waiting work."""

    @property
    def slice_ns(self) -> int:
        """Nanoseconds for which a script that begins now may stay on the event loop."""
        return SLICE_NS - self._spent_ns

    def spend(self, ns: int) -> None:
        """Count the nanoseconds of some work."""
        before = self._spent_ns
        self._spent_ns = self._spent_ns + ns
        if before <= RENEWED_FROM_NS < self._spent_ns:
            self._group.scheduler.call_later(0, self._renew)
        self.is_spent = self._spent_ns > TURN_NS or self.waits_for_heartbeat

    def suspend_until_heartbeat(self) -> None:
        """Treat the budget as spent until `release`. A signal handler may call this."""
        self.waits_for_heartbeat = True
        self.is_spent = True

    def release(self) -> None:
        """Undo `suspend_until_heartbeat`. The waiting work continues in the next iteration."""
        self.waits_for_heartbeat = False
        self._group.scheduler.call_later(0, self._renew)

    def _renew(self) -> None:
        if self.waits_for_heartbeat:
            return
        if self.is_spent:
            self._group.wake()
        self._spent_ns = 0
        self.is_spent = False
        if self._was_emptied:  # the first client has spent the rest of that budget, so it is another's turn
            self.waiting.rotate(-1)
        while self.waiting and not self.is_spent:  # now, so that no new request overtakes them
            self.waiting.popleft()()
        self._was_emptied = not self.waiting
