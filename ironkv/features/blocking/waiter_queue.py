"""Queues of the clients that are blocked on a key (*waiters*), one queue for each kind of request.

Suppose that 1,000 consumers of the consumer group `a` and one consumer of the group `b` wait for a stream. A
new entry can serve one consumer of each group. With a single queue, the server would have to try 999
consumers that get nothing before it reaches the consumer of `b`. So each consumer group has its own queue.

All waiters in a queue want the same thing. If one of them finds nothing, the rest need not be tried. The work
for a write is therefore proportional to the number of clients that it serves, and needs no limit.
"""

from bisect import bisect_left
from collections.abc import Iterator
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from ironkv.state.commands.table import Key
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from ironkv.state.types.stream_blocks import Id
from ironkv.state.types.streams import Stream

if TYPE_CHECKING:
    from ironkv.features.blocking.waiter import Waiter

_ticket_of: Final = attrgetter("ticket")


class Interest(NamedTuple):
    """What a waiter wants from a key. Waiters with the same interest share a queue."""

    type_name: bytes
    group_name: bytes | None = None
    """Consumer group of XREADGROUP, otherwise None."""
    after_id: Id | None = None
    """ID behind which XREAD reads, otherwise None."""


class WaiterQueue:
    """Waiters with the same interest in one key, in the order in which they began to wait."""

    __slots__ = ("_idle_from", "changed_at", "interest", "is_postponed", "key", "may_follow", "waiters")

    def __init__(self, key: Key, interest: Interest) -> None:
        self.key = key
        self.interest = interest
        self.waiters: list[Waiter] = []
        """Sorted by `Waiter.ticket`."""
        self.changed_at = 0
        """Ticket of the last change of the key, or 0 if there was none since the queue was created."""
        self.is_postponed = False
        """Whether the key has something for these waiters, but `pacing` holds them back."""
        self.may_follow = True
        """Whether attempts of these waiters may be placed directly after the next write to the key.

        Once no waiter is left for that, this is False until the queue is served at the end of the event
        loop's iteration. Otherwise each of 1,000 pipelined XADDs would examine each of 1,000 consumer groups
        again.
        """
        self._idle_from = 0
        """Ticket below which every waiter has an attempt in progress, or is parked.

        Without it, each of 8,000 pipelined pushes would pass all the waiters of the pushes before it.
        """

    def remove(self, waiter: Waiter) -> None:
        del self.waiters[bisect_left(self.waiters, waiter.ticket, key=_ticket_of)]

    def note_idle(self, waiter: Waiter) -> None:
        """Record that a waiter's attempt has found nothing, or its parking has ended. It keeps its place."""
        self._idle_from = min(self._idle_from, waiter.ticket)
        self.may_follow = True

    def idle_waiters(self) -> Iterator[Waiter]:
        """Yield the waiters without an attempt in progress, in order. Waiters may leave in between."""
        waiters = self.waiters
        ticket = self._idle_from
        while (position := bisect_left(waiters, ticket, key=_ticket_of)) < len(waiters):
            waiter = waiters[position]
            if not (waiter.pending or waiter.is_parked):
                yield waiter
            elif ticket == self._idle_from:
                self._idle_from = waiter.ticket + 1
            ticket = waiter.ticket + 1

    def available(self, keyspace: Keyspace) -> float:
        """Return the number of elements or stream entries that the key can give to these waiters.

        The result is infinite if every waiter can be answered. That happens when XREAD has new entries,
        because reading does not consume them, and when a consumer group was deleted, because all its
        consumers get an error. A result that is too high only costs an attempt that finds nothing.
        """
        index, key = self.key
        type_name, group_name, after_id = self.interest
        value = keyspace.database(index).values[slot_of(key)].get(key)
        if group_name is not None:
            if type(value) is not Stream or (group := value.groups.get(group_name)) is None:
                return inf
            return value.entries.count_after(group.last_id)
        if after_id is not None:
            has_news = type(value) is Stream and value.entries.last() > after_id
            return inf if has_news else 0
        if value is None or type(value) is bytes or value.type_name != type_name:
            return 0
        return len(value)
