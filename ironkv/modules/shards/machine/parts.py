"""Copies the keys of moving hash slots from the source shard to the target shard, in batches called *parts*.

The source first copies every key (the *first pass*), and then copies again each key that was written in the
meantime. It sends whole values, encoded as in a snapshot. It does not forward commands, because those could
have another result at the target: they depend on the clock, and on random choices such as the member that
SPOP removes. Expirations are not sent either, because the target receives the expiry times and expires the
keys itself.

A large value is cut into *pieces*, which are spread over many parts (`pieces`). If a client writes to the
value during that time, its copy is abandoned, and later restarts from the beginning.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from msgspec import Struct

from ironkv.modules.shards.machine import pieces
from ironkv.modules.shards.machine.pieces import Piece
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.size_count import value_bytes
from ironkv.state.keyspace.slot_codec import decode_slot, encode_slot
from ironkv.state.slot_ranges import Ranges, Slot, slots_in
from ironkv.state.slots import SLOTS, slot_of
from ironkv.state.tables.feature_level import OLDEST_PEER
from ironkv.state.types.packing import IMMUTABLE
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

PART_KEYS: Final = 400
"""Number of keys at which a part is closed."""
PART_BYTES: Final = 256 << 10
"""Bytes at which a part is closed. Both limits bound the time for which a part stalls the two shards."""


class Record(Struct, array_like=True):
    """Some keys of one slot."""

    slot: Slot
    replaced: list[bytes]
    """Keys whose earlier copies the target deletes first. One that is not in `image` no longer exists."""
    image: list[bytes]
    """The keys and their values, without deadlines, as `state.keyspace.slot_codec` encodes them."""
    deadlines: list[tuple[bytes, int]]


def store(db: Database, records: Iterable[Record]) -> None:
    """Store the keys of a part at the target. A key whose deadline has already passed here is dropped."""
    for record in records:
        if not db.write_seen[record.slot]:
            db.touch(record.slot)  # a running snapshot must capture the slot before it changes
        for key in record.replaced:
            db.remove(key)
            pieces.drop_fragments(db, key)
        decode_slot(db, record.slot, record.image)
        for key, deadline_ms in record.deadlines:
            db.set_deadline(key, deadline_ms)


def whole_slots(db: Database, slots: Ranges) -> Iterator[Record]:
    """Yield one record for each of these slots that has keys, without a limit on its size."""
    for slot in slots_in(slots):
        if values := db.values[slot]:
            yield _record(db, slot, values, [])


def _record(db: Database, slot: int, values: dict[bytes, Value], replaced: list[bytes]) -> Record:
    deadlines = db.deadlines[slot]
    until = [(key, deadlines[key]) for key in values if key in deadlines] if deadlines else []
    return Record(slot, replaced, [*encode_slot(values, None)], until)


def size_of(records: Iterable[Record]) -> int:
    """Return the approximate bytes of records."""
    return sum(sum(map(len, record.image)) + sum(map(len, record.replaced)) for record in records)


class Copies(NamedTuple):
    """The contents of one part."""

    records: list[Record]
    piece: Piece | None
    """A piece of a large value, which is stored after the records."""
    level: int
    """Feature level that the target needs in order to store these contents."""


class Backlog:
    """Tracks which keys of the moving slots the source must still send, and produces the next part.

    The first pass goes through the slots in order. When it reaches a slot, it lists the slot's keys, and the
    slot counts as *open*. From then on, every key that is written, created or deleted in that slot is added
    to `changed`. Writes to slots that are not open yet need no tracking, because the first pass will read
    their results.

    Only the names of keys are stored, and a value is read when it is sent. So a key that is written a
    thousand times between two parts is copied only once.
    """

    def __init__(self, db: Database, slots: Ranges) -> None:
        self._db = db
        self._unopened = slots_in(slots)[::-1]
        """Slots whose keys have not been listed yet, in reverse order."""
        self._is_open = bytearray(SLOTS)
        self._listed: tuple[int, list[bytes]] = 0, []
        """The slot that the first pass is copying, and its remaining keys in reverse order."""
        self._large: tuple[bytes, Iterator[Piece]] | None = None
        """Key of the large value that is being copied, and its remaining pieces."""
        self.changed: dict[bytes, None] = {}
        """Keys that were written after their slot was opened, oldest first.

        The dict serves as an ordered set.
        """
        self.copied = 0
        """Number of keys that the first pass has taken."""
        self.copied_again = 0
        """Number of keys that were taken from `changed`."""
        self.large_copied = 0
        """Number of large values whose copy the first pass has begun."""
        self.large_copied_again = 0
        """Number of large values whose copy was begun after a change."""

    @property
    def has_copied_all(self) -> bool:
        """Whether the first pass is over and no large value is half sent, so that only `changed` remains."""
        return not (self._unopened or self._listed[1] or self._large)

    def has_large_changes(self) -> bool:
        """Return whether a key of `changed` has a large value."""
        values = self._db.values
        return any(pieces.is_large(values[slot_of(key)].get(key, b"")) for key in self.changed)

    def changed_bytes(self) -> int:
        """Estimate the memory of the values of `changed`, from at most `PART_KEYS` of them."""
        values = self._db.values
        sample = [*islice(self.changed, PART_KEYS)]
        size = sum(value_bytes(values[slot_of(key)].get(key, b"")) for key in sample)
        return size * len(self.changed) // max(len(sample), 1)

    def note_writes(self, keys: Iterable[bytes]) -> None:
        """Note the keys that an applied entry may have changed. Keys of other slots are ignored."""
        is_open = self._is_open
        changed = self.changed
        for key in keys:
            if is_open[slot_of(key)]:
                changed[key] = None
        if self._large is not None and self._large[0] in changed:
            self._large = None  # its further pieces would not fit the earlier ones

    def take(self) -> Copies:
        """Return the current values of the next keys to send, and remove those keys from the backlog.

        Call this only between two log entries, after `note_writes` has been told of all applied writes. If
        this raises an exception, discard the backlog, because keys may have been removed from it without
        being sent.
        """
        if self._large is not None:
            return Copies([], self._next_piece(), OLDEST_PEER)
        records: list[Record] = []
        keys = size = 0
        level = OLDEST_PEER
        is_first_copy = not self.has_copied_all
        portions = self._first_copies() if is_first_copy else self._changes()
        for slot, some in portions:
            values = self._db.values[slot]
            found = {key: values[key] for key in some if key in values}
            level = max([level, *(type_of(each).level for each in found.values() if type(each) is not bytes)])
            if pieces.is_large(found.get(some[0], b"")):
                records.append(self._begin_large(slot, some[0], is_first_copy=is_first_copy))
                return Copies(records, self._next_piece(), level)
            replaced = [] if is_first_copy else some
            records.append(_record(self._db, slot, found, replaced))
            keys += len(some)
            size += size_of(records[-1:])
            if keys >= PART_KEYS or size >= PART_BYTES:
                break
        return Copies(records, None, level)

    def _begin_large(self, slot: int, key: bytes, *, is_first_copy: bool) -> Record:
        """Begin to copy a large value. Return the record that deletes its earlier copy."""
        if is_first_copy:
            self.large_copied += 1
        else:
            self.large_copied_again += 1
        self.changed.pop(key, None)  # this copy has all changes so far
        deadline_ms = (self._db.deadlines[slot] or {}).get(key)
        self._large = key, pieces.cut(key, self._db.values[slot][key], deadline_ms)
        return Record(slot, [key], [], [])

    def _next_piece(self) -> Piece:
        assert self._large is not None
        piece = next(self._large[1])
        if piece.is_last:
            self._large = None
        return piece

    def _first_copies(self) -> Iterator[tuple[int, list[bytes]]]:
        """Remove and yield the next (slot, keys) of the first pass. A key with a large value comes alone."""
        while not self.has_copied_all:
            slot, keys = self._listed
            if keys:
                count = _fitting(self._db.values[slot], islice(reversed(keys), PART_KEYS))
                some = keys[: -count - 1 : -1]
                keys[-count:] = []
                self.copied += count
                yield slot, some
            else:
                slot = self._unopened.pop()
                self._is_open[slot] = 1
                self._listed = (slot, [*reversed(self._db.values[slot])])

    def _changes(self) -> Iterator[tuple[int, list[bytes]]]:
        """Remove and yield the oldest changed keys, one at a time, as (slot, [key])."""
        for key in [*islice(self.changed, PART_KEYS)]:
            del self.changed[key]
            self.copied_again += 1
            yield slot_of(key), [key]


def _fitting(values: dict[bytes, Value], keys: Iterable[bytes]) -> int:
    """Return how many keys from the start of `keys` to encode in one batch, which is at least 1.

    The batch ends once its values reach `PART_BYTES`. A large value always gets a batch of its own. So does a
    mutable collection, because its encoded size is not known in advance.
    """
    count = size = 0
    for key in keys:
        value = values.get(key, b"")
        if type(value) not in IMMUTABLE or pieces.is_large(value):
            return count or 1
        count += 1
        size += len(key) + value_bytes(value)
        if size >= PART_BYTES:
            break
    return count
