"""Recount: checks the size that a keyspace has counted against a new count of all keys and elements (K6).

The simulations do that while they run, and `conftest` does it for every keyspace that a test of the state or
of a module creates.
"""

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest import mock

from ironkv.modules.search.state.indexer import Indexer
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.size_count import DEADLINE_BYTES, SizeCount, value_bytes
from ironkv.state.types.hashes import Hash
from ironkv.state.types.lists import List
from ironkv.state.types.packing import IMMUTABLE, compressible_bytes, small_bytes
from ironkv.state.types.sets import Set
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Value
from ironkv.state.types.zsets import SortedSet

RECOUNTED_EVERY: Final = 8
"""Entries from one recount to the next in a simulation. A wrong count stays wrong, so few checks suffice."""
KEPT: Final = 16
"""Number of the newest keyspaces that a test may still be changing. Older ones are checked and released."""


def check_size(keyspace: Keyspace) -> None:
    """Raise AssertionError unless the count is right. This settles nothing, so it cannot hide a fault."""
    for database in keyspace.used():
        _check_database(database)
    if (indexer := keyspace.observers.find(Indexer)) is not None:
        _check_indexes(indexer)


def _check_indexes(indexer: Indexer) -> None:
    indexes = indexer._indexes.values()
    assert indexer._counted_bytes == sum(index.counted_bytes for index in indexes), (
        "K6: wrong total of indexes"
    )
    assert indexer._resized.keys() <= {*indexes}, "K6: a dropped index will be counted"
    for index in indexes:
        size = 0 if index.contents is None else index.contents.size_bytes
        assert index in indexer._resized or index.counted_bytes == size, "K6: an index has changed unnoticed"


def _check_database(database: Database) -> None:
    count = database.size
    keys = 0
    listed = 0
    unpacked = 0
    size = DEADLINE_BYTES * sum(map(len, filter(None, database.deadlines)))
    for values in filter(None, database.values):
        for key, value in values.items():
            _check_totals(key, value)
            keys += 1
            size += len(key)
            if key in count.opened:
                assert type(value) not in IMMUTABLE, f"K6: {key!r} is open, but cannot change"
                listed += 1
                size += count.opened[key]
            elif key in count.unpacked:
                assert (database.index, key) in database.keyspace.unpacked, f"K6: {key!r} will not be packed"
                assert count.unpacked[key] == small_bytes(value), f"K6: {key!r} has changed unnoticed"
                listed += 1
                size += count.unpacked[key]
            else:
                size += value_bytes(value)
                if key in count.compressible:
                    assert count.compressible[key] == len(key) + value.size_bytes(), (
                        f"K6: {key!r} has changed unnoticed"
                    )
                elif compressible_bytes(value):
                    assert (database.index, key) in database.keyspace.unpacked, (
                        f"K6: {key!r} will not be compressed"
                    )
            unpacked += key in count.compressible and type(value) not in IMMUTABLE
    assert listed == len(count.opened) + len(count.unpacked), "K6: a key is listed twice, or does not exist"
    assert unpacked == len(count.compressible), "K6: a key counts as unpacked, but has no structure"
    assert count.unpacked_bytes == sum(count.compressible.values()), "K6: wrong total of the unpacked values"
    assert (count.keys, count.bytes) == (keys, size), f"K6: {count.keys, count.bytes} is not {keys, size}"


def _check_totals(key: bytes, value: Value) -> None:
    """Check the running totals from which a structure computes its size."""
    totals: list[tuple[int, int]] = []
    if isinstance(value, Hash):
        totals.append((value.string_bytes, sum(map(len, value.fields() + value.values()))))
    elif isinstance(value, Set | List):
        totals.append((value.string_bytes, sum(map(len, value))))
    elif isinstance(value, SortedSet):
        totals.append((value.string_bytes, sum(map(len, value._names))))
    elif isinstance(value, Stream):
        totals.append((value.entries.stored_bytes, sum(each.stored_bytes for each in value.entries.blocks)))
        of_groups = sum(len(name) + group.size_bytes() for name, group in value.groups.items())
        totals.append((value.groups_size.bytes, of_groups))
    for counted, real in totals:
        assert counted == real, f"K6: {key!r} has counted {counted} bytes, and has {real}"


def count_again(database: Database) -> None:
    """Make the count right after a test has changed the dicts of a database directly."""
    count = database.size = SizeCount()
    count.bytes = DEADLINE_BYTES * sum(map(len, filter(None, database.deadlines)))
    for values in filter(None, database.values):
        count.keys += len(values)
        count.bytes += sum(len(key) + value_bytes(value) for key, value in values.items())
        for key, value in values.items():
            if compressible_bytes(value):
                count.note_unpacked(key, value)


@contextmanager
def all_recounted() -> Iterator[None]:
    """Check each keyspace that the block creates: when it is closed, or else at the end of the block."""
    newest: deque[Keyspace] = deque()
    create = Keyspace.__init__
    close = Keyspace.close

    def create_and_remember(keyspace: Keyspace, *args: Any) -> None:
        create(keyspace, *args)
        if type(keyspace) is Keyspace:  # a draft counts only its changes
            newest.append(keyspace)
            if len(newest) > KEPT:
                check_size(newest.popleft())

    def check_and_close(keyspace: Keyspace) -> None:
        check_size(keyspace)
        close(keyspace)

    with mock.patch.multiple(Keyspace, __init__=create_and_remember, close=check_and_close):
        yield
    for keyspace in newest:
        check_size(keyspace)
