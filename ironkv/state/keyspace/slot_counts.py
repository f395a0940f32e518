"""Cached numbers of keys and of TTLs in a database, for INFO, DBSIZE, RANDOMKEY and SWAPDB.

Adding up the sizes of 16,384 hash slots takes about a millisecond, and a running counter would slow down
every write. So the sums are cached for *blocks* of 128 slots, and only blocks that have changed are counted
again.

Changes are detected at no extra cost, by reusing a mechanism of snapshots. Each slot has a flag in
`Database.write_seen`. A write that finds the flag clear calls `Database.touch`, which sets the flag, and also
drops the cached sums of the slot's block. Counting a block clears the flags of all its slots, so the next
write to the block drops the new sums.

As a consequence, code that runs in the middle of a write, such as a callback for keyspace notifications, must
not ask for these counts. The write is already past its test of the flag. If it then added or removed a key,
the sum that was just cached would be wrong, and nothing would drop it. Such code can call `len(database)`,
which uses no cache.
"""

from collections.abc import Iterable, Sequence, Sized
from typing import Final, cast

from ironkv.state.slots import SLOTS

BLOCK_SLOTS: Final = 128
BLOCKS: Final = [slice(first, first + BLOCK_SLOTS) for first in range(0, SLOTS, BLOCK_SLOTS)]
"""The slots of each block."""

BySlot = Sequence[Sized | None]


def in_block[T](by_slot: Sequence[T], block: int) -> Iterable[T]:
    """Return the items of the per-slot list `by_slot` that belong to a block."""
    if type(by_slot) is list:
        return by_slot[BLOCKS[block]]
    # The lazily copied lists on which scripts work do not support slices.
    return map(by_slot.__getitem__, range(SLOTS)[BLOCKS[block]])


def total_size(slots: Iterable[Sized | None]) -> int:
    """Return the number of keys in some dicts of `Database.values` or `Database.deadlines`."""
    return sum(map(len, filter(None, slots)))


class SlotCounts:
    """Cached sums over the lists of a database. They move with these lists when databases are swapped."""

    __slots__ = ("_deadline_sums", "_deadlines", "_key_sums", "_values", "_write_seen")

    def __init__(self, values: BySlot, deadlines: BySlot, write_seen: bytearray) -> None:
        self._values = values
        self._deadlines = deadlines
        self._write_seen = write_seen
        self._key_sums: list[int | None] = [None] * len(BLOCKS)
        self._deadline_sums: list[int | None] = [None] * len(BLOCKS)

    def forget(self, slot: int) -> None:
        """Drop the sums that include a slot."""
        block = slot // BLOCK_SLOTS
        self._key_sums[block] = None
        self._deadline_sums[block] = None

    def keys(self) -> list[int]:
        """Return a new list with the number of keys in each block."""
        return self._completed(self._key_sums, self._values)

    def deadlines(self) -> list[int]:
        """Return a new list with the number of deadlines in each block."""
        return self._completed(self._deadline_sums, self._deadlines)

    def _completed(self, sums: list[int | None], by_slot: BySlot) -> list[int]:
        for block, known in enumerate(sums):
            if known is None:
                slots = BLOCKS[block]
                # The flags come first, because a dry run may be aborted between any two statements.
                self._write_seen[slots] = bytes(BLOCK_SLOTS)
                sums[block] = total_size(by_slot[slots])
        return cast("list[int]", sums[:])
