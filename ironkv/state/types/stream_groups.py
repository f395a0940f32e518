"""Consumer groups of a stream: which consumer received which entry and has not acknowledged it yet.

Invariants between two commands
    C1  an id is pending for exactly one consumer of the group: `ConsumerGroup.pending` names the consumer,
        and the consumer's `ids` are exactly those that name it
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Any, Final, TypeAlias

from sortedcontainers import SortedDict, SortedList

from ironkv.state.tables.feature_level import AS_REDIS_8
from ironkv.state.types.overlay import OverlaySortedDict, layered_by_key
from ironkv.state.types.stream_blocks import Id, signed

UNKNOWN: Final = -1
"""Value for an unknown number of entries that a group has read."""
NEVER: Final = -1
"""Value for the time of an event that has not happened yet."""
PENDING_BYTES: Final = 300
"""Memory for a pending entry."""
GROUP_BYTES: Final = 2_500
"""Memory for a group or a consumer."""


Held: TypeAlias = tuple[Id, bytes, int, int]
"""A pending id: (id, consumer name, delivery time in ms, number of deliveries)."""


class Consumer:
    """A consumer of a group."""

    __slots__ = ("active_ms", "ids", "name", "seen_ms")

    def __init__(self, name: bytes, seen_ms: int) -> None:
        self.name = name
        self.seen_ms = seen_ms
        """Time of the last request for entries, in ms."""
        self.active_ms = NEVER
        """Time of the last request that returned entries, in ms."""
        self.ids: Any = SortedList()
        """Ids of pending entries, in order."""

    def copy(self) -> Consumer:
        new = Consumer(self.name, self.seen_ms)
        new.active_ms = self.active_ms
        new.ids.update(self.ids)
        return new


class Pending:
    """An entry that was delivered but not acknowledged."""

    __slots__ = ("consumer", "delivered_ms", "deliveries")

    def __init__(self, consumer: Consumer, delivered_ms: int, deliveries: int = 1) -> None:
        self.consumer = consumer
        self.delivered_ms = delivered_ms
        self.deliveries = deliveries

    def deliver_again(self, now_ms: int, level: int = AS_REDIS_8) -> None:
        """Record another delivery of the entry to its consumer. `level` is the feature level."""
        self.delivered_ms = now_ms
        deliveries = signed(self.deliveries + 1)
        if deliveries > self.deliveries or level < AS_REDIS_8:  # otherwise the number stays at its maximum
            self.deliveries = deliveries


class ConsumerGroup:
    """A consumer group: its consumers share the entries of a stream."""

    __slots__ = ("consumers", "entries_read", "last_id", "pending")

    def __init__(self, last_id: Id, entries_read: int) -> None:
        self.last_id = last_id
        """Id of the last delivered entry."""
        self.entries_read = entries_read
        """Number of entries ever added up to `last_id`, or UNKNOWN."""
        self.pending: Any = SortedDict()
        """Id -> Pending, in order of ids."""
        self.consumers: dict[bytes, Consumer] = {}

    def in_order(self) -> list[Consumer]:
        """Return the consumers by name, as Redis lists them."""
        return [self.consumers[name] for name in sorted(self.consumers)]

    def add_consumer(self, name: bytes, now_ms: int) -> Consumer:
        """Create a consumer, which must not exist yet."""
        consumer = self.consumers[name] = Consumer(name, now_ms)
        return consumer

    def remove_consumer(self, name: bytes) -> int:
        """Remove a consumer and its pending entries, and return their number."""
        consumer = self.consumers.get(name)
        if consumer is None:
            return 0
        if 2 * len(consumer.ids) > len(self.pending):  # then rebuilding is less work than deleting
            kept = [(id_, each) for id_, each in self.pending.items() if each.consumer is not consumer]
            self.pending = SortedDict(kept)
        else:
            for id_ in consumer.ids:
                del self.pending[id_]
        del self.consumers[name]
        return len(consumer.ids)

    def hold(self, id_: Id, consumer: Consumer, delivered_ms: int, deliveries: int) -> Pending:
        """Add a pending id, which must not be pending yet."""
        pending = self.pending[id_] = Pending(consumer, delivered_ms, deliveries)
        consumer.ids.add(id_)
        return pending

    def hold_all(self, held: Iterable[Held]) -> None:
        """Add all these pending ids, which must not be pending yet."""
        by_name: defaultdict[bytes, list[Id]] = defaultdict(list)
        pending: dict[Id, Pending] = {}
        for id_, name, delivered_ms, deliveries in held:
            pending[id_] = Pending(self.consumers[name], delivered_ms, deliveries)
            by_name[name].append(id_)
        self.pending.update(pending)
        for name, ids in by_name.items():
            self.consumers[name].ids.update(ids)

    def all_held(self) -> Iterator[Held]:
        """Yield the pending ids in order."""
        for id_, each in self.pending.items():
            yield id_, each.consumer.name, each.delivered_ms, each.deliveries

    def held_now(self) -> Callable[[], Iterator[Held]]:
        """Return a function that yields what `all_held` yields now, whatever changes later."""
        ids = list(self.pending)
        pending = list(map(self.pending.__getitem__, ids))
        names = list(map(attrgetter("consumer.name"), pending))
        times = list(map(attrgetter("delivered_ms"), pending))
        deliveries = list(map(attrgetter("deliveries"), pending))
        return lambda: zip(ids, names, times, deliveries, strict=True)

    def hand_over(self, id_: Id, pending: Pending, consumer: Consumer) -> None:
        """Assign a pending id to another consumer."""
        if pending.consumer is not consumer:
            pending.consumer.ids.remove(id_)
            consumer.ids.add(id_)
            pending.consumer = consumer

    def release(self, id_: Id) -> bool:
        """Remove a pending id and return whether it was pending."""
        pending = self.pending.pop(id_, None)
        if pending is None:
            return False
        pending.consumer.ids.remove(id_)
        return True

    def fork(self) -> ConsumerGroup:
        """Return an equal group that may change while this one does not."""
        new = ConsumerGroup(self.last_id, self.entries_read)
        consumers = new.consumers = layered_by_key(self.consumers, Consumer.copy)

        def copied(pending: Pending) -> Pending:
            return Pending(consumers[pending.consumer.name], pending.delivered_ms, pending.deliveries)

        new.pending = OverlaySortedDict(self.pending, copied)
        return new

    def copy(self) -> ConsumerGroup:
        new = ConsumerGroup(self.last_id, self.entries_read)
        for name, consumer in self.consumers.items():
            new.add_consumer(name, consumer.seen_ms).active_ms = consumer.active_ms
        new.hold_all(self.all_held())
        return new
