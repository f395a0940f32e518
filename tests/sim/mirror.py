"""A copy of a node's state that is read again only where an observer was called, as an index would be.

Both simulations compare it with the keyspace after every entry. So a change that no observer hears of fails
the seed, whether it comes from a command, a flush, a snapshot, a refetch or a move.
"""

import re
from collections import defaultdict
from collections.abc import Container, Iterator
from itertools import compress
from typing import Any, NamedTuple
from zlib import crc32

from ironkv.message_pack import pack
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.observers import EVERY_KEY, Observer, Replacement
from ironkv.state.keyspace.slot_codec import encode_slot
from ironkv.state.slot_ranges import bits_of
from ironkv.state.slots import SLOTS, slot_of
from ironkv.state.tables.registry import TABLES
from ironkv.state.tables.table import Table
from ironkv.state.types.packing import IMMUTABLE
from ironkv.state.types.stream_blocks import Entries
from ironkv.state.types.stream_groups import GroupsSize
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Value
from tests.sim.checks import must

Key = tuple[int, bytes]
_SLOT_NUMBERS = list(range(SLOTS))  # a range would create its numbers again for each scan
SCAN_EVERY = 50
"""Number of checks after which all slots of a database are searched for keys again."""


class _HalfOfTheKeys:
    def __contains__(self, key: Any) -> bool:
        return bool(crc32(key[1]) & 1)


SCOPES: tuple[Container[Key], ...] = (EVERY_KEY, _HalfOfTheKeys(), ())
"""The keys that a mirror may ask for, of which each seed draws one.

Observed keys take no fast path. So only the second scope tests fast paths beside an observer, and only the
third tests a node without any observer of keys. The tables are mirrored in each.
"""


class _Copy(NamedTuple):
    value: Value
    image: list[bytes]
    deadline_ms: int | None


class _UsedSlots:
    """The slots of one database that may hold keys.

    Visiting all 16,384 slots after each entry took a third of a run. But a write that fills a slot also marks
    it for the next snapshot, whether or not it calls an observer. The complete scan from time to time finds
    the key of a write that does neither.
    """

    def __init__(self) -> None:
        self._slots: list[int] = []
        self._values: object = None
        self._marks = b""
        """`Database.values` and `Database.changed` at the last call."""
        self._calls = 0

    def of(self, database: Database, *, is_replaced: bool) -> list[int]:
        self._calls += 1
        if is_replaced or database.values is not self._values or self._calls % SCAN_EVERY == 0:
            self._values = database.values
            self._slots = [*compress(_SLOT_NUMBERS, database.values)]
            self._marks = b""
        if database.changed != self._marks:
            self._marks = bytes(database.changed)
            marked = (mark.start() for mark in re.finditer(b"\x01", self._marks))
            self._slots = sorted({*self._slots, *marked})
        return self._slots


class Mirror(Observer):
    """Copy of the tables, and of the keys in `scope` with their values and deadlines."""

    def __init__(self, keyspace: Keyspace, scope: Container[Key] = EVERY_KEY) -> None:
        self._keyspace = keyspace
        self._scope = scope
        self._copies: dict[Key, _Copy] = {}
        self._tables: dict[Table[Any], bytes] = {}
        self._used_slots: defaultdict[int, _UsedSlots] = defaultdict(_UsedSlots)
        self._dirty_slots: dict[int, int] = {}
        """Set of replaced slots, by the index of the database."""
        self._dirty_keys = {key for key, _, _ in self._visible()}
        self._dirty_tables = set(TABLES)
        self.check("at first")
        keyspace.observers.add(self, keys=scope or None, tables=TABLES)

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        if (database.index, key) in self._scope:
            self._dirty_keys.add((database.index, key))

    def keys_replaced(self, replacement: Replacement) -> None:
        for database in replacement.databases:
            before = self._dirty_slots.get(database.index, 0)
            self._dirty_slots[database.index] = before | bits_of(replacement.slots)

    def table_changed(self, table: Table[Any]) -> None:
        self._dirty_tables.add(table)

    def check(self, where: str) -> None:
        """Read again what was reported, and then require that the whole copy equals the state."""
        for table in TABLES:
            image = pack(table.to_fields(self._keyspace.tables.contents(table)))
            if table in self._dirty_tables:
                self._tables[table] = image
            must(self._tables[table] == image, f"{where}: the table {table.name} has changed unobserved")
        present = set()
        for key, value, deadline_ms in self._visible():
            present.add(key)
            if self._is_dirty(key):
                self._copies[key] = _Copy(value, _image_of(value), deadline_ms)
            elif not _is_equal(self._copies.get(key), value, deadline_ms):
                must(False, f"{where}: the key {key} has changed unobserved")
        for key in sorted(self._copies.keys() - present):
            must(self._is_dirty(key), f"{where}: the key {key} has vanished unobserved")
            del self._copies[key]
        self._dirty_keys.clear()
        self._dirty_slots.clear()
        self._dirty_tables.clear()

    def _is_dirty(self, key: Key) -> bool:
        index, name = key
        if key in self._dirty_keys:
            return True
        return index in self._dirty_slots and bool(self._dirty_slots[index] >> slot_of(name) & 1)

    def _visible(self) -> Iterator[tuple[Key, Value, int | None]]:
        """Yield the keys of the scope in the slots that this shard owns, with values and deadlines."""
        if not self._scope:
            return
        for database in self._keyspace.used():
            owned = database.owned
            is_replaced = database.index in self._dirty_slots
            for slot in self._used_slots[database.index].of(database, is_replaced=is_replaced):
                deadlines = database.deadlines[slot] or {}
                for name, value in database.values[slot].items():
                    if owned[slot] and (database.index, name) in self._scope:
                        yield (database.index, name), value, deadlines.get(name)


def _is_equal(copy: _Copy | None, value: Value, deadline_ms: int | None) -> bool:
    if copy is None or copy.deadline_ms != deadline_ms:
        return False
    return (value is copy.value and type(value) in IMMUTABLE) or _image_of(value) == copy.image


def _image_of(value: Value) -> list[bytes]:
    """Return a value as a snapshot holds it, but without a stream's consumer groups and empty blocks."""
    if type(value) is Stream:
        blocks = [block for block in value.entries.blocks if block]
        value = value._with(Entries.of_blocks(blocks), {}, GroupsSize())
    return list(encode_slot({b"": value}, None))
