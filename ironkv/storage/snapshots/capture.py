"""Copy-on-write snapshot of the keyspace while it serves commands, without a fork and without a pause.

`walk` encodes the groups that changed since the last snapshot, slot by slot. Before a write changes a slot
that was not encoded yet, `before_write` detaches it. So all images show the state at the moment when
`Capture` was created. It also keeps the data of databases that are cleared or swapped meanwhile.

Detaching a slot copies its references, and there may be no memory for that. `walk` then reads the slot in
place, so a snapshot of a state that does not change always succeeds. A write cannot wait, and must not fail.
If a write needs a copy that does not fit, the capture gives up (`has_given_up`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import compress
from operator import length_hint
from typing import Any, Final

from msgspec import Struct

from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import (
    GROUP_SLOTS,
    GROUPS,
    encode_detached,
    encode_globals,
    encode_slot,
    slots_of,
)
from ironkv.state.slots import SLOTS
from ironkv.state.types.values import Value

Place = tuple[int, int]
"""(database, slot)."""

UNCHECKED_BYTES: Final = 1 << 20
"""Bytes of copies after which a capture asks again whether there is room."""
SLOT_BYTES: Final = 400
"""Approximate bytes of a detached slot without its dicts."""
TABLE_BYTES_PER_SLOT: Final = 120
"""Approximate bytes that a capture needs for each slot that it covers."""
TABLE_BYTES_PER_COPY: Final = 170
"""Approximate bytes of an item of `Capture.detached` with its `HeldSlot`, but without the slot's contents."""


class HeldSlot(Struct, gc=False):
    """Former contents of a slot that are still in memory (`features.memory.held_memory`)."""

    contents: Any
    references: int
    """Approximate bytes of the dicts and lists that refer to the keys, values and elements."""
    weight: int
    """Rough size of the slot in bytes, including the values that it shares with the keyspace."""


def weight_of(values: dict[bytes, Value], references: int) -> int:
    """Return `HeldSlot.weight`. Most values are strings or packed, so their length is about their size."""
    return references + sum(map(length_hint, values.values()))


class Capture:
    """Snapshot in progress.

    It is created between two commands, and the keyspace then reports slot changes. Captures may overlap.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        has_room: Callable[[int], bool] = lambda size: True,
        *,
        for_check: bool = False,
    ) -> None:
        """`has_room(size)` tells whether the machine can spare that many bytes for a copy.

        A capture `for_check` has all groups with keys, and leaves the changed ones due for the next snapshot.
        """
        self._keyspace = keyspace
        self.has_room = has_room
        self._copied = 0
        """Bytes of all copies so far."""
        self._checked = 0
        """Value of `_copied` at the last call of `has_room`."""
        self._in_place: Place | None = None
        """Last slot that `walk` has begun to read without a copy."""
        self.has_given_up = False
        """Whether a write has changed a slot that could not be copied. `walk` must not be continued then."""
        self.stamp_ms = keyspace.stamp_ms
        self.keys = sum(map(len, keyspace.used()))
        self.extras = encode_globals(keyspace)
        self.groups: list[tuple[int, int]] = []
        self._values: dict[int, list[dict[bytes, Value]]] = {}
        self._deadlines: dict[int, list[dict[bytes, int] | None]] = {}
        self._todo: dict[int, bytearray] = {}
        self._where: dict[int, int] = {}
        """Identity of a slot's dict → `database * SLOTS + slot` at the start. SWAPDB moves the dict.

        Slots outside `groups` are missing.
        """
        if for_check:
            wanted = [(database, bytearray(map(bool, database.values))) for database in keyspace.used()]
        else:
            wanted = keyspace.mark_images()
        for database, slots in wanted:
            # Copy the lists, because clearing a database empties its lists slot by slot.
            index = database.index
            values = database.values[:]
            self._values[index], self._deadlines[index] = values, database.deadlines[:]
            todo = self._todo[index] = bytearray(SLOTS)
            for group in range(GROUPS):
                first = group * GROUP_SLOTS
                if slots.find(1, first, first + GROUP_SLOTS) >= 0:
                    self.groups.append((index, group))
                    todo[first : first + GROUP_SLOTS] = b"\1" * GROUP_SLOTS
            numbers = range(index * SLOTS, (index + 1) * SLOTS)
            self._where.update(zip(map(id, compress(values, todo)), compress(numbers, todo), strict=True))
        self.detached: dict[int, HeldSlot] = {}
        """Slots that are detached and not completely encoded yet, by the identity of their original dict.

        The contents of each are an iterator over the parts of its image.
        """
        self._walked = 0
        keyspace.add_capture(self.before_write)

    def before_write(self, values: dict[bytes, Value]) -> None:
        """Keep the image of the slot with these values before it changes, unless that is done."""
        number = self._where.get(id(values))
        if number is None:
            return
        index, slot = place = divmod(number, SLOTS)
        if not self._todo[index][slot]:
            return
        if place == self._in_place or not self._detach(index, slot):
            self.has_given_up = True
            self.end()

    def _detach(self, index: int, slot: int) -> bool:
        """Keep an image of a slot that later changes do not affect. Return False if memory is too short."""
        values = self._values[index][slot]
        if values:
            copied = self._copied
            try:
                image = encode_detached(values, self._deadlines[index][slot], self._before_copy)
            except MemoryError:
                return False
            references = SLOT_BYTES + self._copied - copied
            self.detached[id(values)] = HeldSlot(image, references, weight_of(values, references))
        self._todo[index][slot] = 0
        return True

    def _before_copy(self, size: int) -> None:
        """Raise MemoryError if a copy does not fit. In a container, the allocation would kill the node."""
        self._copied += size
        if self._copied - self._checked >= UNCHECKED_BYTES:
            self._checked = self._copied
            if not self.has_room(size):
                raise MemoryError

    def walk(self) -> Iterator[tuple[tuple[int, int], list[Any] | None]]:
        """Yield the parts of each group as `(group, [slot, part])`, then `(group, None)` at its end.

        The keyspace may change between two of them. The end of the iteration ends the capture.
        """
        for group in self.groups:
            self._walked += 1
            for slot in slots_of(group[1]):
                place = group[0], slot
                for part in self._parts(place):
                    yield group, [slot, part]
            yield group, None
        self.end()

    def _parts(self, place: Place) -> Iterator[bytes]:
        index, slot = place
        values = self._values[index][slot]
        if self._todo[index][slot] and not self._detach(index, slot):
            self._in_place = place
            yield from encode_slot(values, self._deadlines[index][slot])
            self._todo[index][slot] = 0
        elif id(values) in self.detached:
            yield from self.detached[id(values)].contents
            del self.detached[id(values)]

    @property
    def table_bytes(self) -> int:
        """Approximate bytes of the capture's own tables."""
        return TABLE_BYTES_PER_SLOT * len(self._where) + TABLE_BYTES_PER_COPY * len(self.detached)

    @property
    def progress(self) -> float:
        """Fraction of the groups that `walk` has reached, from 0 to 1."""
        return self._walked / max(len(self.groups), 1)

    def end(self) -> None:
        """Stop tracking changes and release the state, which may have been cleared meanwhile."""
        self._keyspace.remove_capture(self.before_write)
        self._values = {}
        self._deadlines = {}
        self._where = {}
        self.detached = {}

    def abandon(self) -> None:
        """Abort the capture. Its groups remain due for the next one."""
        self.end()
        mark_changed(self._keyspace, self.groups)


def mark_changed(keyspace: Keyspace, groups: Iterable[tuple[int, int]]) -> None:
    """Make the next `Capture` include these groups even if they do not change."""
    for index, group in groups:
        changed = keyspace.database(index).changed
        changed[group * GROUP_SLOTS : (group + 1) * GROUP_SLOTS] = b"\1" * GROUP_SLOTS
