"""Chooses the keys to evict, according to the `maxmemory-policy` of each database.

The leader examines a random sample of the keys, and evicts the *coldest* ones: those that the policy ranks
first, such as the least recently used. Every key must have the same chance to be sampled. Sampling whole hash
slots would be biased, because keys with the same hash tag share a slot, which may hold most of the data, and
they tend to be hot or cold together. A Python dict cannot return a random key. So one pass over the keys
collects thousands of *candidates*, which are shuffled and then supply many samples.

Examining a key costs one or two CPU cache misses, which is most of the cost of an eviction. Redis examines
`maxmemory-samples` keys for each key that it evicts. IronKV instead takes one large sample, and evicts its
coldest keys together. That finds colder keys than many small samples do, so IronKV reaches the same cache hit
rate while examining fewer keys.
"""

import random
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, compress, islice, repeat
from typing import Any, Final, NamedTuple

from ironkv.state.keyspace.keyspace import DATABASES, Database, Keyspace
from ironkv.state.slots import SLOTS

EXAMINED_MIN: Final = 50
"""Minimum keys that are examined. Among few keys, the coldest one may be in use."""
CANDIDATES: Final = 8_192
"""Number of keys that are drawn at once, unless one sample needs more."""
NEIGHBOURS: Final = 8
"""Number of adjacent keys that are drawn and examined together. That saves most of the cache misses."""


class Policy(NamedTuple):
    """An eviction policy: the keys that may be evicted, and the order among them."""

    volatile: bool
    """True if only keys with a deadline may be evicted."""
    order: str
    """`lru`, `lrm`, `lfu`, `random` or `ttl`."""


POLICIES: Final[dict[str, Policy | None]] = {
    "volatile-lru": Policy(True, "lru"),
    "volatile-lfu": Policy(True, "lfu"),
    "volatile-random": Policy(True, "random"),
    "volatile-ttl": Policy(True, "ttl"),
    "volatile-lrm": Policy(True, "lrm"),
    "allkeys-lru": Policy(False, "lru"),
    "allkeys-lfu": Policy(False, "lfu"),
    "allkeys-random": Policy(False, "random"),
    "allkeys-lrm": Policy(False, "lrm"),
    "noeviction": None,
}
"""Policies by name, in the order in which Redis lists them."""

type Candidate = tuple[int, int, bytes]
"""Index of a database, slot and key."""


class VictimChooser:
    """Chooser of the keys to evict."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self.policies: Sequence[Policy | None] = [None] * DATABASES
        """Policy of each database."""
        self.samples = 5
        """The setting maxmemory-samples."""
        self._candidates: list[tuple[int, int, list[bytes]]] = []
        """(database, slot, neighbours) that are not yet examined, in random order. Keys may be gone."""

    def forget(self) -> None:
        """Drop the candidates."""
        self._candidates = []

    def coldest(self, count: int) -> list[Candidate]:
        """Return up to `count` keys to evict, the coldest first. The list is empty if no key may be evicted.

        Keys cannot be compared across policies such as LRU and LFU. If databases use different ones, each
        policy contributes keys in proportion to its number of evictable keys.
        """
        orders = {database.index: policy.order for database, policy in self._evictable()}
        chooses = any(order != "random" for order in orders.values())
        wanted = max(self.samples * count * 3 // 5, count, EXAMINED_MIN) if chooses else count
        scores: dict[Candidate, int] = {}
        self._examine(scores, wanted)
        if len(scores) < wanted:
            self._draw(max(wanted, CANDIDATES))
            self._examine(scores, wanted)
        # The sort is stable, so keys with equal scores stay in random order.
        hottest_first: defaultdict[str, list[Candidate]] = defaultdict(list)
        for candidate in sorted(scores, key=scores.__getitem__, reverse=True):
            hottest_first[orders[candidate[0]]].append(candidate)
        # Scores of different orders cannot be compared. A random key decides which order gives up the next.
        return [hottest_first[orders[index]].pop() for index, _, _ in islice(scores, count)]

    def _examine(self, scores: dict[Candidate, int], wanted: int) -> None:
        """Move candidates that may be evicted now to `scores`, until it has `wanted`. Colder is lower."""
        evictable = {
            database.index: (database, policy, self._keyspace.recorded_streams(database.index))
            for database, policy in self._evictable()
        }
        candidates = self._candidates
        while candidates and (missing := wanted - len(scores)):
            index, slot, keys = candidates.pop()
            if len(keys) > missing:
                candidates.append((index, slot, keys[missing:]))
                del keys[missing:]
            if index not in evictable:
                continue
            database, policy, streams = evictable[index]
            present = (database.deadlines if policy.volatile else database.values)[slot]
            if not present or not database.served[slot]:
                continue
            # Evicting the stream of a change feed would lose records that readers need.
            keys = [key for key in keys if key in present and key not in streams]
            found: Iterable[int]
            if policy.order == "ttl":
                found = map(present.__getitem__, keys)
            elif policy.order == "random" or database.accesses is None:
                found = repeat(0)
            else:
                found = database.accesses.scores(slot, keys)
            for key, score in zip(keys, found, strict=False):
                scores[index, slot, key] = score

    def _draw(self, count: int) -> None:
        """Replace the candidates by about `count` keys, or by all if there are not many more."""
        tables = []
        for database, policy in self._evictable():
            by_slot: Sequence[Any] = database.deadlines if policy.volatile else database.values
            slots = [*filter(database.served.__getitem__, compress(range(SLOTS), by_slot))]
            keys = [*map(by_slot.__getitem__, slots)]
            tables.append((database.index, slots, keys, [*accumulate(map(len, keys), initial=0)]))
        total = sum(starts[-1] for *_, starts in tables)
        stride = NEIGHBOURS * max(total // count, 1)
        self._candidates = [
            (index, slots[number], neighbours)
            for index, slots, keys, starts in tables
            for number, neighbours in _evenly_spaced(keys, starts, stride)
        ]
        random.shuffle(self._candidates)

    def covers_all_keys(self, index: int) -> bool:
        """Return whether the policy of a database allows the eviction of each key that it has now."""
        policy = self.policies[index]
        database = self._keyspace.database(index)
        if policy is None:
            return False
        return not policy.volatile or database.deadline_count() == database.key_count()

    def has_candidates(self) -> bool:
        """Return whether the policies allow the eviction of any key."""
        for database, policy in self._evictable():
            streams = self._keyspace.recorded_streams(database.index)
            by_slot = database.deadlines if policy.volatile else database.values
            for keys in filter(None, compress(by_slot, database.served)):
                if not streams.issuperset(islice(keys, len(streams) + 1)):
                    return True
        return False

    def _evictable(self) -> list[tuple[Database, Policy]]:
        return [
            (database, policy)
            for database in self._keyspace.used()
            if (policy := self.policies[database.index]) is not None
            and not (policy.volatile and database.expiry_index.due_from_ms() is None)
        ]


def _evenly_spaced(
    slots: Sequence[Collection[bytes]], starts: Sequence[int], stride: int
) -> Iterator[tuple[int, list[bytes]]]:
    """Sample keys evenly from many slots: yield `NEIGHBOURS` adjacent keys out of every `stride` keys.

    The keys of all `slots` are treated as one long sequence, and the sampling starts at a random offset.
    `starts` has the position in this sequence at which each slot begins, followed by the total length. Each
    result is (index into `slots`, keys from that slot).
    """
    number = -1
    keys: Iterator[bytes] = iter(())
    reached = 0
    for first in range(-random.randrange(stride), starts[-1], stride):
        start = max(first, 0)
        stop = min(first + NEIGHBOURS, starts[-1])
        while start < stop:
            if start >= starts[number + 1]:  # else go on, so that a huge slot is passed only once
                number = bisect_right(starts, start) - 1
                keys = iter(slots[number])
                reached = starts[number]
            taken = [*islice(keys, start - reached, stop - reached)]
            yield number, taken
            start = reached = start + len(taken)
