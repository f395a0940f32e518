"""Expiry index: finds the keys whose TTL has run out, in an order that is the same on all replicas.

A TTL is stored as a *deadline*: an absolute time in ms. A key has expired as soon as the timestamp of the
last applied log entry reaches the key's deadline. Every command checks that directly, without this index. The
index has two other jobs. It finds expired keys so that their memory can be freed (a *purge*), which happens
only while a log entry is applied. And it tells a leader without writes when to log an empty entry, so that a
purge takes place.

The index groups keys into *buckets* of 1,024 ms. For example, the deadlines 5,200 and 6,100 are both in the
bucket from 5,120 to 6,143. A bucket is purged only after its whole time range has passed, so no key is added
to a bucket that is being purged. Within a bucket, keys are purged in the order of their *part*, which is a
6-bit hash of the key's name, and within a part in the order of their names.

Applying one log entry purges only a limited number of keys, so the order decides which keys are left. The
order must therefore be the same on all replicas, and in all versions of IronKV. It depends only on the keys
and their deadlines. All replicas therefore delete the same keys at the same entry, even a replica that has
loaded a snapshot in which a bucket was half purged.

A bucket is normally stored as one sorted list of names. If very many keys expire in the same second, for
example at midnight, the bucket is *divided* into one list for each of its 64 parts. Without the division, a
purge would have to sort a million keys by part, and the node would send no heartbeat for a third of a second.
Dividing a bucket does not change the order, so replicas need not agree on which buckets are divided.

Sorted lists take about 9 bytes per key, and shrink as keys leave. Dicts or sets would be a little faster, but
take 30 to 200 bytes per key, depending on their history.
"""

from binascii import crc_hqx
from bisect import bisect_left
from collections import defaultdict
from heapq import heapify, heappop, heappush
from typing import Any, Final

from sortedcontainers import SortedList

from ironkv.state.hash_keys import hash_key, number_of

BUCKET_BITS: Final = 10
BUCKET_MS: Final = 1 << BUCKET_BITS
"""Time range of a bucket: 1,024 ms."""
PART_BITS: Final = 6
LAST_PART: Final = (1 << PART_BITS) - 1
CROWD = 4_096
"""Maximum keys in one plain list, because inserting into a list takes time in proportion to its length.

A bucket with more keys is divided into parts. A part with more keys becomes a `SortedList`.
"""
FEW: Final = 64
"""Number of outdated heap entries that never cause the heap to be rebuilt."""
_COPIED_LENGTHS: Final = frozenset({1, 2, 4, 8})
"""Lengths at which a shrinking list is copied. Python does not shrink one that has under 32 places."""


def part_of(key: bytes) -> int:
    """Return the part of a bucket that `key` belongs to, from 0 to 63."""
    return crc_hqx(key, 0) >> 16 - PART_BITS


class ExpiryIndex:
    """The keys of one database that have a TTL, grouped by the bucket in which they expire."""

    __slots__ = ("_divided", "_order", "parts")

    def __init__(self) -> None:
        self.parts: dict[bytes, Any] = {}
        """Sorted key names, in a list or a `SortedList`, by the `hash_key` of the part's number.

        The number is `bucket << PART_BITS | part`. A bucket that is not divided has all its keys in part 0.

        Empty parts are removed, so this dict is empty if no key has a TTL. GET and SET test that first, which
        usually saves them a CPU cache miss on the deadlines of the key's slot.
        """
        self._order: list[int] = []
        """Heap of the numbers of all parts. It also has the numbers of some removed parts (see `_drop`)."""
        self._divided: dict[bytes, int] = {}
        """Number of non-empty parts of each divided bucket, by the `hash_key` of the bucket's part 0."""

    def add(self, key: bytes, deadline_ms: int) -> None:
        """Add a key to the bucket of `deadline_ms`, unless it is already there."""
        number = deadline_ms >> BUCKET_BITS << PART_BITS
        name = hash_key(number)
        is_divided = name in self._divided
        if is_divided:
            number |= part_of(key)
            name = hash_key(number)
        part = self.parts.get(name)
        if part is None:
            self._add_part(number, [key])
        elif type(part) is list:
            place = bisect_left(part, key)
            if place == len(part) or part[place] != key:
                part.insert(place, key)
            if len(part) <= CROWD:
                return
            if is_divided:
                self.parts[name] = SortedList(part)
            else:
                self._divide(number)
        elif key not in part:
            part.add(key)

    def discard(self, key: bytes, deadline_ms: int) -> bytes:
        """Remove a key from the bucket of `deadline_ms`, and return the bytes object that the index held.

        The result equals `key`, but is the same object that the database stores as the key's name, whereas
        `key` is usually a copy from a later request. A caller that changes a TTL should add the returned
        object to the index again, instead of `key`, so that the name is in memory only once. If the index
        does not have the key, the result is `key` itself.
        """
        number = deadline_ms >> BUCKET_BITS << PART_BITS
        name = hash_key(number)
        if name in self._divided:
            number |= part_of(key)
            name = hash_key(number)
        part = self.parts.get(name)
        if part is None:
            return key
        place = bisect_left(part, key) if type(part) is list else part.bisect_left(key)
        if place < len(part) and part[place] == key:
            key = part.pop(place)
            if not part:
                self._drop(number)
            elif len(part) in _COPIED_LENGTHS:
                self.parts[name] = part[:]
        return key

    def due_from_ms(self) -> int | None:
        """Return the time in ms from which the earliest bucket can be purged; None without any keys."""
        self._skip_empty()
        order = self._order
        return ((order[0] >> PART_BITS) + 1) << BUCKET_BITS if order else None

    def due(self, stamp_ms: int, maximum: int) -> list[bytes]:
        """Remove and return up to `maximum` keys from the buckets that have passed at `stamp_ms`.

        The keys are sorted by bucket, then by part, then by name.
        """
        taken: list[bytes] = []
        current = stamp_ms >> BUCKET_BITS
        while (wanted := maximum - len(taken)) > 0:
            self._skip_empty()
            if not self._order or self._order[0] >> PART_BITS >= current:
                break
            number = self._order[0]
            part = self.parts[hash_key(number)]
            if len(part) <= wanted:
                taken += sorted(part, key=part_of)  # the sort is stable, so names stay sorted within a part
                self._drop(number)
            elif hash_key(number & ~LAST_PART) in self._divided:
                taken += part[:wanted]
                del part[:wanted]
            else:
                self._divide(number)  # the next purge will then not have to sort the bucket again
        return taken

    def _add_part(self, number: int, keys: list[bytes]) -> None:
        """Add a new part with these sorted keys. Rebuild the heap if most of its entries are outdated."""
        self.parts[hash_key(number)] = keys
        if self._divided:
            self._count_parts(number, 1)
        heappush(self._order, number)
        if len(self._order) > 2 * len(self.parts) + FEW:
            self._order = list(map(number_of, self.parts))
            heapify(self._order)

    def _drop(self, number: int) -> None:
        """Remove the list of keys with this `number`: an undivided bucket, or one part of a divided bucket.

        A list must be removed as soon as it is empty, and not only when its time has come. For example, a key
        whose TTL of 30 days is refreshed by every request moves to a new bucket every second, and would leave
        millions of empty lists behind. `number` stays in the heap `_order` for now, because a heap cannot
        remove it cheaply.
        """
        del self.parts[hash_key(number)]
        if self._divided:
            self._count_parts(number, -1)

    def _count_parts(self, number: int, change: int) -> None:
        """Count a part that was added (1) or removed (-1). A bucket without parts is no longer divided."""
        bucket = hash_key(number & ~LAST_PART)
        if bucket in self._divided:
            self._divided[bucket] += change
            if not self._divided[bucket]:
                del self._divided[bucket]

    def _skip_empty(self) -> None:
        """Pop the numbers of removed parts from the top of the heap."""
        order = self._order
        while order and hash_key(order[0]) not in self.parts:
            heappop(order)

    def _divide(self, first: int) -> None:
        """Split a bucket's single list into one list per part. `first` is the number of its part 0."""
        parts: defaultdict[int, list[bytes]] = defaultdict(list)
        for key in self.parts.pop(hash_key(first)):
            parts[first | part_of(key)].append(key)
        self._divided[hash_key(first)] = 0
        for number, keys in parts.items():
            self._add_part(number, keys)
