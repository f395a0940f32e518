"""Searches all keys for queues, in steps of less than a millisecond.

Looking at a million keys one by one in Python would take seconds. So the names of a slot's keys are joined,
and the result is searched for the libraries' markers. Only a hit is examined further.

Even that takes half a second. But a new key is always the last one of its slot. So in a slot without a hit,
the next search only looks at the keys behind the one that was the last before.
"""

from collections.abc import Generator, Iterator
from contextlib import suppress
from functools import partial
from itertools import compress, islice, takewhile
from operator import is_not
from typing import Final

from ironkv.modules.queues.state.libraries import LIBRARIES
from ironkv.modules.queues.state.libraries.plain import find_groups
from ironkv.modules.queues.state.view import OnOtherShard, Place, View
from ironkv.state.keyspace.database import keys_between
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.slots import SLOTS
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Value

STEP_KEYS: Final = 512
SLOT_END_KEYS: Final = 50_000
"""Oldest and newest keys of a slot that are searched. Reaching the middle of a larger dict takes too long."""
REVISITED_KEYS: Final = 20_000
"""Old keys that each search looks at again, because an old stream may have got its first consumer group."""
CATCH_UP_KEYS: Final = 50_000
"""Keys that no complete search has seen, above which the search is behind."""
NAME_MAX: Final = 512
"""Maximum bytes in the name of a queue or its key."""
_MARKERS: Final = dict.fromkeys(marker for each in LIBRARIES.values() for marker in each.markers)


class QueueSearch:
    """Repeated searches of one keyspace."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._searches = 0
        self._searched_keys = 0
        self._searching_keys = 0
        """Fewest keys since the start of the last complete search, and since that of the running one."""
        self._last_keys: dict[int, dict[int, bytes]] = {}
        """By database and slot: the newest key, if the slot had no hit.

        It is compared by identity, because a key that was deleted and set again has moved to the end.
        """

    def is_behind(self) -> bool:
        """Return whether many keys have never been searched, as in a new leader or after an import."""
        return self._count_keys() - self._searched_keys > CATCH_UP_KEYS

    def note_deletions(self) -> None:
        """Count no more keys as searched than there are, so that the keys after a FLUSHALL count as new."""
        keys = self._count_keys()
        self._searched_keys = min(self._searched_keys, keys)
        self._searching_keys = min(self._searching_keys, keys)

    def count_all_as_new(self) -> None:
        """Count no key as searched. While a node follows, any of its keys may be replaced."""
        self._searched_keys = 0

    def _count_keys(self) -> int:
        return sum(database.size.keys for database in self._keyspace.used())

    def steps(self) -> Iterator[Place | None]:
        """Yield the queues of libraries and streams, and None between steps. Keys may change at any yield."""
        self._searches += 1
        self._searching_keys = self._count_keys()
        for database in self._keyspace.used():
            before = self._last_keys.get(database.index, {})
            last_keys = self._last_keys[database.index] = {}
            period = database.size.keys // REVISITED_KEYS + 1
            for slot in compress(range(SLOTS), database.values) if database.size.keys else ():
                values = database.values[slot]
                if not (values and database.owned[slot]):
                    continue
                newest = next(reversed(values))
                searched = before.pop(slot, None) if (slot + self._searches) % period else None
                if newest is searched:
                    yield None
                elif (yield from _search_slot(database, values, searched)):
                    continue
                last_keys[slot] = newest
        self._searched_keys = self._searching_keys


def _search_slot(
    database: Database, values: dict[bytes, Value], searched: bytes | None
) -> Generator[Place | None, None, bool]:
    """Search the keys behind `searched`, or all keys, and return whether there was a hit."""
    if searched is not None:
        keys = [*islice(takewhile(partial(is_not, searched), reversed(values)), STEP_KEYS)]
        if len(keys) < STEP_KEYS:
            return (yield from _examine(database, values, keys))
    # Go from the newest key to the oldest, so that a deletion between two steps cannot hide a key.
    has_hit = False
    stop = len(values)
    while stop := min(stop, len(values)):
        if len(values) - stop >= SLOT_END_KEYS:
            stop = min(stop, SLOT_END_KEYS)
        start = max(stop - STEP_KEYS, 0)
        has_hit |= yield from _examine(database, values, keys_between(values, start, stop))
        stop = start
    return has_hit


def _examine(
    database: Database, values: dict[bytes, Value], keys: list[bytes]
) -> Generator[Place | None, None, bool]:
    if max(map(len, keys), default=0) > NAME_MAX:  # searching huge names would take long
        keys = [key for key in keys if len(key) <= NAME_MAX]
    joined = b"\n".join([*keys, b""])
    hits = [key for marker in _MARKERS if marker in joined for key in keys if marker in key + b"\n"]
    if Stream in map(type, values.values() if len(keys) == len(values) else map(values.get, keys)):
        hits += (key for key in keys if type(value := values[key]) is Stream and value.groups)
    yield None
    for key in hits:
        yield from queues_of(database, key)
        yield None
    return bool(hits)


def queues_of(database: Database, key: bytes) -> Iterator[Place | None]:
    """Yield the queues that one key reveals, and None between steps."""
    if len(key) > NAME_MAX:
        return
    view = View(database, 0, None)
    line = key + b"\n"
    finders = [
        each.find for each in LIBRARIES.values() if each.find and any(map(line.__contains__, each.markers))
    ]
    for find in (find_groups, *finders):
        with suppress(OnOtherShard):
            for place in find(view, key):
                yield place if place and len(place.name) + len(place.detail) <= NAME_MAX else None
