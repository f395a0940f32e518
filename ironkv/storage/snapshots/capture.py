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
from typing import Any, Final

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
        self._unchecked = 0
        """Bytes that were copied since the last call of `has_room`."""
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
        self._early: dict[Place, Iterator[bytes]] = {}
        """Images of the slots that have changed before `walk` has reached them."""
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
        image = None if place == self._in_place else self._detach(index, slot)
        if image is None:
            self.has_given_up = True
            self.end()
        else:
            self._early[place] = image

    def _detach(self, index: int, slot: int) -> Iterator[bytes] | None:
        """Return an image of a slot that later changes do not affect, or None if memory is too short."""
        try:
            image = encode_detached(
                self._values[index][slot], self._deadlines[index][slot], self._before_copy
            )
        except MemoryError:
            return None
        self._todo[index][slot] = 0
        return image

    def _before_copy(self, size: int) -> None:
        """Raise MemoryError if a copy does not fit. In a container, the allocation would kill the node."""
        self._unchecked += size
        if self._unchecked >= UNCHECKED_BYTES:
            self._unchecked = 0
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
        if not self._todo[index][slot]:
            return self._early.pop(place)
        return self._detach(index, slot) or self._read_in_place(index, slot)

    def _read_in_place(self, index: int, slot: int) -> Iterator[bytes]:
        self._in_place = index, slot
        yield from encode_slot(self._values[index][slot], self._deadlines[index][slot])
        self._todo[index][slot] = 0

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
        self._early = {}

    def abandon(self) -> None:
        """Abort the capture. Its groups remain due for the next one."""
        self.end()
        mark_changed(self._keyspace, self.groups)


def mark_changed(keyspace: Keyspace, groups: Iterable[tuple[int, int]]) -> None:
    """Make the next `Capture` include these groups even if they do not change."""
    for index, group in groups:
        changed = keyspace.database(index).changed
        changed[group * GROUP_SLOTS : (group + 1) * GROUP_SLOTS] = b"\1" * GROUP_SLOTS
