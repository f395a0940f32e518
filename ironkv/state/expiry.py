"""Expiry index: keys by deadline, and the order in which expired keys are removed.

A key is expired as soon as its deadline is at or before the state's timestamp. Every access checks that
without the index. The index only finds expired keys to free their memory, and tells the leader when a tick is
worth logging.

A *bucket* holds the deadlines of about one second. It is opened when it has passed, so no more keys are
added to it. Its keys are then removed part by part (a key's part is a hash of it), and in key order within a
part. The order, and how many keys a purge removes, depend only on the state. So every replica removes the
same keys at the same entry, even one restored from a snapshot while a bucket was being removed. Hence a key
that was deleted or got another deadline must not count against a purge's limit. It leaves its bucket at once,
and the purge skips its place in the opened queue.

Parts exist for the bucket in which everything expires, such as midnight. Sorting a million keys takes a third
of a second, in which no heartbeat would be sent. A crowded bucket is therefore divided into parts, which are
sorted one by one. The division does not affect the order, so replicas need not agree on it.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections import defaultdict
from heapq import heapify, heappop, heappush
from typing import Final

from ironkv.state.hash_keys import hash_key, number_of

BUCKET_BITS: Final = 10
BUCKET_MS: Final = 1 << BUCKET_BITS
"""Width of a bucket: 1,024 ms."""
PART_BITS: Final = 6
LAST_PART: Final = (1 << PART_BITS) - 1
CROWD = 4_096
"""Maximum keys of a bucket that is not divided into parts."""
FEW: Final = 64
"""Numbers of dropped parts that the heap may always hold."""
KEY_BYTES_MAX: Final = 256
"""Bytes of a part's table for each key above which the part is copied. A growing dict takes at most 208."""


def part_of(key: bytes) -> int:
    """Return the part of its bucket that a key belongs to, 0 to 63."""
    return crc_hqx(key, 0) >> 16 - PART_BITS


def _part_and_key(key: bytes) -> tuple[int, bytes]:
    return part_of(key), key


class ExpiryIndex:
    """Keys by the bucket in which they expire."""

    __slots__ = ("_crowded", "_opened", "_order", "_queue", "parts")

    def __init__(self) -> None:
        self.parts: dict[bytes, dict[bytes, bytes]] = {}
        """Keys by the `hash_key` of `bucket << PART_BITS | part`. Only a crowded bucket has parts above 0.

        A part maps each key to itself, because a set cannot return the object that it holds. That object is
        usually shared with the slot's dicts, whereas the equal key of a later request is a second copy.

        No part is empty, so there are none if no key has a deadline. Hot code tests this first, because the
        deadlines of the key's slot are rarely in the processor's caches.
        """
        self._order: list[int] = []
        """Heap of the numbers in `parts`, and of some dropped parts (see `_drop`)."""
        self._crowded: dict[bytes, int] = {}
        """Number of parts of each bucket that is divided, by the `hash_key` of its part 0."""
        self._opened: int | None = None
        """Number of the part with the keys in `_queue`.

        The queue holds the last key first, and still contains keys that have left the part since.
        """
        self._queue: list[bytes] = []

    def add(self, key: bytes, deadline_ms: int) -> None:
        number = deadline_ms >> BUCKET_BITS << PART_BITS
        name = hash_key(number)
        is_crowded = name in self._crowded
        if is_crowded:
            number |= part_of(key)
            name = hash_key(number)
        part = self.parts.get(name)
        if part is None:
            self._add_part(number, {key: key})
            return
        part[key] = key
        if len(part) > CROWD and not is_crowded:
            self._divide(number)

    def stored(self, key: bytes, deadline_ms: int) -> bytes:
        """Return the index's own object for the key, which is in the bucket of `deadline_ms`."""
        number = deadline_ms >> BUCKET_BITS << PART_BITS
        name = hash_key(number)
        if name in self._crowded:
            name = hash_key(number | part_of(key))
        part = self.parts.get(name)
        return key if part is None else part.get(key, key)

    def discard(self, key: bytes, deadline_ms: int) -> bytes:
        """Remove the key, which is in the bucket of `deadline_ms`, and return its `stored` object."""
        number = deadline_ms >> BUCKET_BITS << PART_BITS
        name = hash_key(number)
        if name in self._crowded:
            number |= part_of(key)
            name = hash_key(number)
        part = self.parts.get(name)
        if part is None:
            return key
        key = part.pop(key, key)
        if not part:
            self._drop(number)
        elif part.__sizeof__() > KEY_BYTES_MAX * len(part):
            # A dict keeps its table when it loses keys. If clients renew thousands of deadlines a second,
            # each bucket would keep 144 kB for the few keys that stay, until its time comes.
            self.parts[name] = {each: each for each in part}
        return key

    def due_from_ms(self) -> int | None:
        """Return the time at which the earliest bucket with keys has passed, or None without keys."""
        self._skip_empty()
        order = self._order
        return ((order[0] >> PART_BITS) + 1) << BUCKET_BITS if order else None

    def due(self, stamp_ms: int, maximum: int) -> list[bytes]:
        """Remove and return up to `maximum` keys of buckets that have passed at `stamp_ms`.

        They are sorted by bucket, part and key.
        """
        taken: list[bytes] = []
        current = stamp_ms >> BUCKET_BITS
        while len(taken) < maximum:
            self._skip_empty()
            if not self._order or self._order[0] >> PART_BITS >= current:
                break
            part = self.parts[hash_key(self._order[0])]
            queue = self._open_first(part)
            while queue and len(taken) < maximum:
                key = queue.pop()
                if key in part:
                    del part[key]
                    taken.append(key)
            if not part:
                self._drop(self._order[0])
        return taken

    def _add_part(self, number: int, keys: dict[bytes, bytes]) -> None:
        """Add a part that does not exist.

        The heap is rebuilt when most of its numbers belong to dropped parts.
        """
        self.parts[hash_key(number)] = keys
        if self._crowded:
            self._count_parts(number, 1)
        heappush(self._order, number)
        if len(self._order) > 2 * len(self.parts) + FEW:
            self._order = list(map(number_of, self.parts))
            heapify(self._order)

    def _drop(self, number: int) -> None:
        """Drop a part that has become empty. Its number stays in the heap.

        Otherwise a key that gets a new deadline with every use would leave a dict for every move, perhaps for
        years.
        """
        del self.parts[hash_key(number)]
        if self._crowded:
            self._count_parts(number, -1)
        if self._opened == number:
            self._opened = None
            self._queue = []

    def _count_parts(self, number: int, change: int) -> None:
        """Count a part that was added or dropped. A bucket is no longer crowded once it has no parts."""
        bucket = hash_key(number & ~LAST_PART)
        if bucket in self._crowded:
            self._crowded[bucket] += change
            if not self._crowded[bucket]:
                del self._crowded[bucket]

    def _skip_empty(self) -> None:
        """Remove the numbers of dropped parts from the top of the heap."""
        order = self._order
        while order and hash_key(order[0]) not in self.parts:
            heappop(order)

    def _divide(self, first: int) -> None:
        """Divide a bucket into parts from now on. `first` is the number of its part 0."""
        parts: defaultdict[int, dict[bytes, bytes]] = defaultdict(dict)
        for key in self.parts.pop(hash_key(first)):
            parts[first | part_of(key)][key] = key
        self._crowded[hash_key(first)] = 0
        for number, keys in parts.items():
            self._add_part(number, keys)

    def _open_first(self, part: dict[bytes, bytes]) -> list[bytes]:
        """Return the sorted queue of the earliest part."""
        number = self._order[0]
        if self._opened != number or not self._queue:
            in_parts = hash_key(number & ~LAST_PART) in self._crowded
            self._opened = number
            self._queue = sorted(part, key=None if in_parts else _part_and_key, reverse=True)
        return self._queue
