"""Wakes a client that is blocked in XREADGROUP with CLAIM when a pending entry has been idle long enough.

No write marks the moment at which an entry reaches the idle time. So the node periodically *searches* the
consumer group's pending entries for each such blocked client, which is called a *waiter*.

These searches can be expensive, because the consumer group may have grown since the command arrived. For
example, 1,000 waiters on a group with a million pending entries could block the leader for minutes. So a
single search is aborted if it takes too long, like any read, and all searches together get at most `SHARE` of
the node's time.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from ironkv.errors import CommandError
from ironkv.features.blocking.waiter import Waiter
from ironkv.interruption import interruptible
from ironkv.server.server import Server
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of
from ironkv.state.types.streams import Stream
from ironkv.system import clock

CHECK_MS_MIN: Final = 20
"""Minimum milliseconds between two searches for one waiter."""
CHECK_MS_MAX: Final = 3_600_000
SLICE_S: Final = 0.002
"""Seconds of searches after which no further one begins before a pause."""
SHARE: Final = 0.1
"""Maximum share of the time for searches."""


class Claims:
    """Timers of the waiters with CLAIM, and the queue of those whose search is due."""

    def __init__(self, server: Server, attempt: Callable[[Waiter], None]) -> None:
        """`attempt` is called for a waiter that can claim an entry."""
        self._server = server
        self._scheduler = server.group.scheduler
        self._attempt = attempt
        self._due: dict[Waiter, None] = {}
        self._is_scheduled = False
        """Whether a call of `_run_slice` is to come."""

    def watch(self, waiter: Waiter, delay_ms: int = 0) -> None:
        """Search for a waiter after a delay, instead of at the time that was planned so far."""
        self.forget(waiter)
        delay_ms = max(CHECK_MS_MIN, min(delay_ms, CHECK_MS_MAX))
        waiter.claim_timer = self._scheduler.call_later(delay_ms / 1000, partial(self._add_due, waiter))

    def forget(self, waiter: Waiter) -> None:
        if waiter.claim_timer is not None:
            waiter.claim_timer.cancel()
            waiter.claim_timer = None
        self._due.pop(waiter, None)

    def _add_due(self, waiter: Waiter) -> None:
        self._due[waiter] = None
        if not self._is_scheduled:
            self._run_slice()

    def _run_slice(self) -> None:
        self._is_scheduled = bool(self._due)
        if not self._due:
            return
        began_s = clock.stopwatch_s()
        spent_s = 0.0
        try:
            while self._due and spent_s < SLICE_S:
                waiter = next(iter(self._due))
                del self._due[waiter]
                self._check(waiter)
                spent_s = clock.stopwatch_s() - began_s
        finally:
            self._scheduler.call_later(spent_s / SHARE - spent_s, self._run_slice)

    def _check(self, waiter: Waiter) -> None:
        """Run the waiter's command again if it can claim an entry now. Otherwise schedule the next search.

        The next search is at most `claim_ms`, the command's minimum idle time, from now. That is early enough
        even for an entry that becomes pending in between, because such an entry needs at least as long to
        become claimable.
        """
        if waiter.pending or waiter.future.done:
            return
        assert waiter.claim_ms is not None
        group = self._server.group
        now_ms = group.clock_us() // 1000
        search = partial(_longest_idle_ms, group.keyspace.database(waiter.database), waiter, now_ms)
        try:
            idle_ms = self._server.reads.call_limited(waiter.client, waiter.command, search)
        except CommandError as error:
            waiter.interrupt(error.as_reply())
            return
        if not isinstance(idle_ms, int):
            self.watch(waiter, waiter.claim_ms)
        elif idle_ms < waiter.claim_ms:
            self.watch(waiter, waiter.claim_ms - max(idle_ms, 0))
        else:
            self._attempt(waiter)


@interruptible
def _longest_idle_ms(database: Database, waiter: Waiter, now_ms: int) -> int | None:
    """Return the longest idle time of an entry that the waiter could claim, or None if there is none."""
    assert waiter.group_name is not None
    longest_ms = None
    for key in set(waiter.keys):
        stream = database.values[slot_of(key)].get(key)
        if type(stream) is Stream and (group := stream.groups.get(waiter.group_name)) is not None:
            for id_, pending in group.pending.items():
                idle_ms = now_ms - pending.delivered_ms
                if (longest_ms is None or idle_ms > longest_ms) and id_ in stream.entries:
                    longest_ms = idle_ms
    return longest_ms
