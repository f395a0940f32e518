"""Parts: the keys of moving slots on their way from the source to the target.

The source first copies every key, and then each key that was written meanwhile. A copy is the key's whole
value in the form of a snapshot, so it does not depend on the command, the time or the random choices that
made it. An expiry is not sent, because the target has the deadline.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from sys import getsizeof
from typing import Final

from msgspec import Struct

from ironkv.keyspace.keyspace import Database
from ironkv.keyspace.packing import PackedValue
from ironkv.keyspace.shard_map import Ranges, Slot, slots_in
from ironkv.keyspace.slots import SLOTS, slot_of
from ironkv.keyspace.values import Value
from ironkv.snapshots.slot_codec import decode_slot, encode_slot

PART_KEYS: Final = 400
PART_BYTES: Final = 256 << 10
"""Keys and bytes at which a part is closed. One value is never divided."""


class Record(Struct, array_like=True):
    """Some keys of one slot."""

    slot: Slot
    replaced: list[bytes]
    """Keys whose earlier copies are deleted first. Those that the image lacks no longer exist."""
    image: list[bytes]
    """Values without deadlines (`snapshots.slot_codec`)."""
    deadlines: list[tuple[bytes, int]]


def store(db: Database, records: Iterable[Record]) -> None:
    """Store the keys of a part. Those that have expired here are dropped."""
    for record in records:
        if not db.write_seen[record.slot]:
            db.touch(record.slot)
        for key in record.replaced:
            db.remove(key)
        decode_slot(db, record.slot, record.image)
        for key, deadline_ms in record.deadlines:
            db.set_deadline(key, deadline_ms)


def size_of(records: Iterable[Record]) -> int:
    """Return the approximate bytes of records."""
    return sum(sum(map(len, record.image)) + sum(map(len, record.replaced)) for record in records)


class Backlog:
    """Keys of the moving slots whose present value the target does not have yet."""

    def __init__(self, db: Database, slots: Ranges) -> None:
        self._db = db
        self._unopened = slots_in(slots)[::-1]
        """Slots whose keys were not listed yet, the next one last."""
        self._is_open = bytearray(SLOTS)
        self._listed: tuple[int, list[bytes]] = 0, []
        """Slot that is being copied, and its remaining keys."""
        self.changed: dict[bytes, None] = {}
        """Keys that were written after their slot was opened, oldest first."""
        self.copied = self.copied_again = 0
        """Number of keys that were taken for the first time, and after a change."""

    @property
    def has_copied_all(self) -> bool:
        """Whether only `changed` is left."""
        return not (self._unopened or self._listed[1])

    def note_writes(self, keys: Iterable[bytes]) -> None:
        """Note keys that an applied entry may have changed. They may be of any slot."""
        is_open, changed = self._is_open, self.changed
        for key in keys:
            if is_open[slot_of(key)]:
                changed[key] = None

    def take(self) -> list[Record]:
        """Remove some keys, and return their present values. Call it only between two entries."""
        records: list[Record] = []
        keys = size = 0
        is_first_copy = not self.has_copied_all
        for slot, some in self._first_copies() if is_first_copy else self._changes():
            values, deadlines = self._db.values[slot], self._db.deadlines[slot] or {}
            found = {key: values[key] for key in some if key in values}
            until = [(key, deadlines[key]) for key in found if key in deadlines] if deadlines else []
            records.append(Record(slot, [] if is_first_copy else some, [*encode_slot(found, None)], until))
            keys, size = keys + len(some), size + size_of(records[-1:])
            if keys >= PART_KEYS or size >= PART_BYTES:
                break
        return records

    def _first_copies(self) -> Iterator[tuple[int, list[bytes]]]:
        while not self.has_copied_all:
            slot, keys = self._listed
            if keys:
                count = _fitting(map(self._db.values[slot].get, islice(reversed(keys), PART_KEYS)))
                some, keys[-count:] = keys[: -count - 1 : -1], []
                self.copied += count
                yield slot, some
            else:
                slot = self._unopened.pop()
                self._is_open[slot], self._listed = 1, (slot, [*reversed(self._db.values[slot])])

    def _changes(self) -> Iterator[tuple[int, list[bytes]]]:
        for key in [*islice(self.changed, PART_KEYS)]:
            del self.changed[key]
            self.copied_again += 1
            yield slot_of(key), [key]


def _fitting(values: Iterable[Value | None]) -> int:
    """Return how many of these values to encode together. Only encoding shows the size of a structure."""
    count = size = 0
    for value in values:
        count += 1
        size += getsizeof(value) if value is None or type(value) in (bytes, PackedValue) else PART_BYTES
        if size >= PART_BYTES:
            break
    return count
