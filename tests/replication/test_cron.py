"""Cron: its turns and the pauses that it reports, on a virtual event loop."""

from collections import deque
from collections.abc import Callable

import pytest

from ironkv.replication.cron import Cron
from ironkv.system import clock


class _Loop:
    """Event loop in virtual time. It runs one callback at a time."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.ready: deque[Callable[[], None]] = deque()
        self.later: list[tuple[float, Callable[[], None]]] = []

    def run_soon(self, work: Callable[[], None]) -> None:
        self.ready.append(work)

    def run_later(self, delay_ms: float, work: Callable[[], None]) -> None:
        self.later.append((self.now_s + delay_ms / 1000, work))

    def guard(self, work: Callable[..., None], *arguments: float) -> None:
        work(*arguments)

    def run_timer(self) -> None:
        """Run the next timer. It is late if `now_s` is beyond its time."""
        due_s, work = self.later.pop(0)
        self.now_s = max(self.now_s, due_s)
        work()


def test_time_spent_on_reading_messages_counts_as_a_pause() -> None:
    loop = _Loop()
    pauses_ms: list[float] = []

    def run_raft_timer(pause_ms: float) -> float:
        pauses_ms.append(pause_ms)
        return 50.0

    with clock.injected(clock.SYSTEM._replace(boot_s=lambda: loop.now_s)):
        Cron(loop, run_raft_timer, 50.0).start()  # type: ignore[arg-type]
        loop.run_timer()
        loop.now_s += 0.1  # one request delays the timer by 50 ms
        loop.run_timer()
        loop.ready.popleft()()
        loop.now_s += 0.4  # another one arrives before the late turn
        loop.ready.popleft()()
    assert pauses_ms == pytest.approx([0, 0, 450])
