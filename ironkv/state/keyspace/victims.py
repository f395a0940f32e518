"""Victims: chooses keys to evict by the policy of each database.

The leader examines whole slots, one after the other, and takes the coldest of their keys. A key's slot is a
hash, so the keys of a slot are a random sample. Examining a slot costs less than finding as many random keys.

Each examined key costs a cache miss or two, which is most of the cost of an eviction. Redis examines
`maxmemory-samples` keys for each evicted one. To take the coldest keys of one large sample is more accurate,
so half as many are enough for the same hit rate.
"""

from __future__ import annotations

import random
from bisect import bisect_left
from collections.abc import Collection, Sequence
from itertools import chain, compress, islice
from math import ceil
from typing import Final, NamedTuple, TypeAlias

from ironkv.state.keyspace.keyspace import DATABASES, Database, Keyspace
from ironkv.state.slots import SLOTS

EXAMINED_MIN: Final = 50
"""Minimum keys that are examined. Among few keys, the coldest one may be in use."""
SLOT_KEYS_MAX: Final = 1_000
"""Maximum keys of a slot that are examined at once. Keys with the same hash tag share a slot."""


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

Victims: TypeAlias = dict[Database, list[bytes]]
"""Keys to evict, by database."""


class _EvictionSample:
    """Examined keys of all databases with the same order, and their scores."""

    def __init__(self) -> None:
        self.parts: list[tuple[Database, Sequence[bytes], Sequence[int]]] = []
        """(database, keys, a score for each key)."""
        self.size = 0
        """Number of keys."""

    def add(self, database: Database, policy: Policy, slots: range) -> int:
        """Examine the keys of some slots, and return how many there are."""
        keys, scores = _examined(database, policy, slots)
        self.parts.append((database, keys, scores))
        self.size += len(keys)
        return len(keys)

    def coldest(self, count: int) -> Victims:
        """Return up to `count` keys with the lowest scores, in no order.

        Sorting the keys themselves would take three times as long.
        """
        if count < 1 or not self.size:
            return {}
        lowest = sorted(chain.from_iterable(scores for _, _, scores in self.parts))[:count]
        limit = lowest[-1]
        equal = len(lowest) - bisect_left(lowest, limit)
        found: Victims = {}
        for database, keys, scores in self.parts:
            chosen = [*compress(keys, map(limit.__gt__, scores))]
            if equal:
                more = [*islice(compress(keys, map(limit.__eq__, scores)), equal)]
                equal -= len(more)
                chosen += more
            if chosen:
                found.setdefault(database, []).extend(chosen)
        return found


def _examined(database: Database, policy: Policy, slots: range) -> tuple[Sequence[bytes], Sequence[int]]:
    """Return the evictable keys of some slots, and their scores. The lowest belongs to the coldest key."""
    accesses = database.accesses
    all_keys = database.deadlines if policy.volatile else database.values
    served = database.served
    found = [(slot, own) for slot in slots if (own := all_keys[slot]) and served[slot]]
    if any(len(keys) > SLOT_KEYS_MAX for _, keys in found):
        found = [(slot, _window(keys)) for slot, keys in found]  # type: ignore[misc]
    if streams := database.keyspace.recorded_streams(database.index):
        found = [(slot, _without(keys, streams)) for slot, keys in found]  # type: ignore[misc]
    keys = [*chain.from_iterable(keys for _, keys in found)]
    if policy.order == "ttl":
        return keys, [database.deadlines[slot][key] for slot, keys in found for key in keys]  # type: ignore[index]
    if policy.order == "random" or accesses is None:
        return keys, [0] * len(keys)  # the keys of a slot are random ones already
    return keys, accesses.scores(found)


class VictimChooser:
    """Chooser of the keys to evict. It remembers the slot at which it continues."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self.policies: Sequence[Policy | None] = [None] * DATABASES
        """Policy of each database."""
        self.samples = 5
        """The setting maxmemory-samples."""
        self._slot = 0
        self._slot_keys = 1.0
        """Average number of keys in the slots that were examined last."""

    def coldest(self, count: int) -> Victims:
        """Return up to `count` keys to evict, or none if the policies allow none.

        Databases whose policies have different orders give up keys in proportion to their sizes.
        """
        samples: dict[str, _EvictionSample] = {}
        databases = self._evictable()
        chooses = any(policy.order != "random" for _, policy in databases)
        wanted = max(self.samples * count * 2 // 5, count, EXAMINED_MIN) if chooses else count
        examined = 0
        left = SLOTS if databases else 0
        while examined < wanted and left:
            end = self._slot + min(left, ceil((wanted - examined) / self._slot_keys))
            slots = range(self._slot, min(end, SLOTS))
            self._slot = slots.stop % SLOTS
            left -= len(slots)
            for database, policy in databases:
                examined += samples.setdefault(policy.order, _EvictionSample()).add(database, policy, slots)
            self._slot_keys = max(examined, 1) / (SLOTS - left)
        found: Victims = {}
        # Rounding at random keeps the proportions also if `count` is small.
        share = random.random()
        taken = 0
        for sample in samples.values():
            share += count * sample.size / max(examined, 1)
            chosen = sample.coldest(int(share) - taken)
            taken += sum(map(len, chosen.values()))
            found |= chosen
        return found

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


def _without(keys: Collection[bytes], streams: set[bytes]) -> Collection[bytes]:
    """Return keys without the streams of change feeds. Evicting one would lose records that readers need."""
    return keys if streams.isdisjoint(keys) else [key for key in keys if key not in streams]


def _window(keys: Collection[bytes]) -> Collection[bytes]:
    """Return all keys of a slot, or some neighbours at a random place if there are too many."""
    if len(keys) <= SLOT_KEYS_MAX:
        return keys
    start = random.randrange(len(keys) - SLOT_KEYS_MAX + 1)
    return list(islice(keys, start, start + SLOT_KEYS_MAX))
