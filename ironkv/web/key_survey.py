"""Survey of the keys for the web console: finds the biggest keys, and adds up keys and memory by prefix.

The survey runs only while somebody has the console open. It visits the hash slots one after another, and one
visit of all slots is a *pass*. A key's slot is a hash of its name, so the keys that were seen so far are a
random sample. Until the pass is complete, the totals are extrapolated from that sample.
"""

import heapq
import re
from collections.abc import Iterable
from itertools import islice
from typing import Final

from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.slots import SLOTS, slot_of
from ironkv.system import clock

STEP_NS: Final = 3_000_000
"""Time of one step, once a second. Clients wait for it."""
STRIDE: Final = 6_481
"""Distance between two visited slots. It is odd, so a pass reaches all of them."""
KEPT: Final = 10
SLOT_KEYS_MAX: Final = 4_096
"""Keys of one slot that are measured. A hash tag may put a million there, which would take seconds."""
PREFIXES_MAX: Final = 5_000
"""Maximum number of prefixes. Keys with others are counted together, like keys without a prefix."""

Big = tuple[int, int, bytes]
"""(bytes, database, key)."""

_LEADING_WORDS: Final = re.compile(rb"_?(?:(?![a-f]{8}-)[a-z]{1,40}[-_./]){1,8}", re.IGNORECASE)
"""Words with their separators. The first part of a UUID is no word, even if it has only letters."""


def prefix_of(key: bytes) -> bytes:
    """Return the prefix of a key, including its separator, or an empty string if the key has none.

    The prefix ends at the first colon, so `user:17:name` has the prefix `user:`. In a key without a colon,
    the prefix is the leading words, so `celery-task-meta-4f2a` has the prefix `celery-task-meta-`. A leading
    colon does not count, so Django's `:1:page` has the prefix `:1:`.
    """
    if end := key.find(b":", 1) + 1:
        return key[:end]
    words = _LEADING_WORDS.match(key)
    return words[0] if words else b""


class KeySurvey:
    """Results of the last complete pass and of the current one."""

    def __init__(self) -> None:
        self._big: dict[tuple[int, bytes], int] = {}
        self._last_big: dict[tuple[int, bytes], int] = {}
        self._prefixes: dict[bytes, list[int]] = {}
        """(keys, bytes) by prefix, of the current pass."""
        self._complete: dict[bytes, list[int]] | None = None
        self._size_min = 0
        """Minimum size of a key that belongs to the biggest ones so far."""
        self._visited = self._slot = 0

    def scan_some(self, keyspace: Keyspace, hottest: Iterable[tuple[int, bytes]]) -> None:
        """Visit some more slots, after the keys that are used most."""
        until = clock.stopwatch_ns() + STEP_NS
        owned = keyspace.database(0).owned
        for index, key in hottest:
            database = keyspace.database(index)
            if key in database.values[slot_of(key)]:
                self._big[index, key] = database.bytes_of_key(key)
        databases = keyspace.used()
        # Read the clock only after every eighth slot, because that costs as much as visiting several keys.
        while self._visited % 8 or clock.stopwatch_ns() < until:
            for database in databases if owned[self._slot] else ():
                self._visit(database, self._slot)
            self._slot = (self._slot + STRIDE) % SLOTS
            self._visited += 1
            if self._visited == SLOTS:
                self._last_big = self._top()
                self._complete = self._prefixes
                self._big = {}
                self._prefixes = {}
                self._visited = 0
                break
        for known in (self._big, self._last_big):  # slots may have moved to another shard
            for index, key in [each for each in known if not owned[slot_of(each[1])]]:
                del known[index, key]
        self._big = self._top()
        self._size_min = min(self._big.values()) if len(self._big) == KEPT else 0

    def _visit(self, database: Database, slot: int) -> None:
        values = database.values[slot]
        prefixes = self._prefixes
        size_min = self._size_min
        weight = len(values) // SLOT_KEYS_MAX + 1
        for key in islice(values, 0, None, weight):
            size = database.bytes_of_key(key)
            if size > size_min:
                self._big[database.index, key] = size
            name = prefix_of(key)
            if name not in prefixes and len(prefixes) >= PREFIXES_MAX:
                name = b""
            if (sums := prefixes.get(name)) is None:
                sums = prefixes[name] = [0, 0]
            sums[0] += weight
            sums[1] += weight * size

    def _top(self) -> dict[tuple[int, bytes], int]:
        return dict(heapq.nlargest(KEPT, self._big.items(), key=lambda each: each[1]))

    def biggest(self) -> list[Big]:
        """Return the biggest keys, largest first."""
        known = {**self._last_big, **self._big}
        return heapq.nlargest(KEPT, ((size, index, key) for (index, key), size in known.items()))

    def prefixes(self) -> list[tuple[bytes, int, int]]:
        """Return (prefix, keys, bytes), most memory first. Keys without a prefix have an empty one."""
        found = self._complete
        part = 1.0
        if found is None:
            found = self._prefixes
            part = max(self._visited, 1) / SLOTS
        top = heapq.nlargest(KEPT, found.items(), key=lambda each: each[1][1])
        return [(name, round(keys / part), round(size / part)) for name, (keys, size) in top]

    @property
    def progress(self) -> float:
        """Part of the keys that the first pass has seen, from 0 to 1."""
        return 1.0 if self._complete is not None else self._visited / SLOTS
