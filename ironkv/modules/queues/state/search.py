"""Searches all keys for queues, in steps of less than a millisecond.

Looking at a million keys one by one in Python would take seconds. So the names of a few thousand keys are
joined, and the result is searched for the libraries' markers. Only a hit is examined further.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, compress, repeat
from operator import is_
from typing import Final

from ironkv.modules.queues.state.libraries import LIBRARIES, find_groups
from ironkv.modules.queues.state.view import OnOtherShard, Place, View
from ironkv.state.keyspace.database import keys_between
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.slots import SLOTS
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Value

STEP_KEYS: Final = 1_024
STEP_SLOTS: Final = 1_024
SLOT_END_KEYS: Final = 50_000
"""Oldest and newest keys of a slot that are searched. Reaching the middle of a larger dict takes too long."""
NAME_MAX: Final = 512
"""Maximum bytes in the name of a queue's key."""
_MARKERS: Final = dict.fromkeys(each.marker for each in LIBRARIES.values() if each.marker)


def search(keyspace: Keyspace) -> Iterator[Place | None]:
    """Yield the queues of libraries and streams, and None between steps. The keys may change at any yield."""
    for database in keyspace.used():
        slot = 0
        while slot < SLOTS and database.size.keys:
            step = min(max(SLOTS * STEP_KEYS // (2 * database.size.keys), 1), STEP_SLOTS)
            stop = slot + step
            slots = [*filter(None, compress(database.values[slot:stop], database.owned[slot:stop]))]
            if sum(map(len, slots)) <= STEP_KEYS:
                values = chain.from_iterable(map(dict.values, slots))
                yield from _examine(database, [*chain.from_iterable(slots)], [*map(type, values)])
            else:
                for each in slots:
                    yield from _search_slot(database, each)
            slot = stop


def _search_slot(database: Database, values: dict[bytes, Value]) -> Iterator[Place | None]:
    """Go from the newest key to the oldest, so that a deletion in between cannot hide a key."""
    stop = len(values)
    while stop := min(stop, len(values)):
        if len(values) - stop >= SLOT_END_KEYS:
            stop = min(stop, SLOT_END_KEYS)
        start = max(stop - STEP_KEYS, 0)
        keys = keys_between(values, start, stop)
        yield from _examine(database, keys, [*map(type, map(values.get, keys))])
        stop = start


def _examine(database: Database, keys: list[bytes], types: list[type]) -> Iterator[Place | None]:
    joined = b"\n".join([*keys, b""])
    hits: dict[bytes, None] = {}
    for marker in _MARKERS:
        at = joined.find(marker)
        while at >= 0:
            end = joined.index(b"\n", at)
            hits[joined[joined.rfind(b"\n", 0, at) + 1 : end]] = None
            at = joined.find(marker, end)
    if Stream in types:
        hits.update(dict.fromkeys(compress(keys, map(is_, types, repeat(Stream)))))
    yield None
    for key in hits:
        yield from queues_of(database, key)
        yield None


def queues_of(database: Database, key: bytes) -> Iterator[Place]:
    """Yield the queues that one key reveals."""
    if len(key) > NAME_MAX:
        return
    view = View(database, 0, None)
    with suppress(OnOtherShard):
        yield from find_groups(view, key)
        for library in LIBRARIES.values():
            if library.find is not None and library.marker in key + b"\n":
                yield from library.find(view, key)
