"""Memory pressure: what a node holds beside its state gives way to the entries that it must apply.

When a node applies an entry, it may hold much more than the leader did: a flushed database that the leader
has freed long ago, or the old values that its own snapshot keeps. That node cannot refuse the entry, and its
reports come too late (`free_memory`). So every node checks its memory between two entries while it holds
anything of that kind, and lets go of it if memory is short. None of this is state, so the result of an entry
stays the same (decision 69). In the same way, old keys give way to the snapshot that replaces them
(`storage.snapshots.transfer`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.features.memory.limit import HEADROOM, free_for_full_cache
from ironkv.state.commands.admin.process_memory import process_memory

if TYPE_CHECKING:
    from ironkv.replication.group import Group
    from ironkv.state.keyspace.keyspace import Keyspace

UNMEASURED_BYTES: Final = 1 << 20
"""Growth of the process after which an entry waits for a measurement, which takes about 0.1 ms."""
HELD_MIN: Final = machine_memory.RESERVE
"""Bytes that a snapshot may take before it yields to mere headroom. Its buffers alone need about a third."""


class MemoryPressure:
    """Frees garbage at once, and gives up a snapshot in progress, when the machine runs short of memory."""

    def __init__(self, group: Group, empty: int, is_cache: Callable[[], bool]) -> None:
        """`empty` has the bytes that the process needs without any key."""
        self._limits = group.settings.limits
        self._empty = empty
        self._is_cache = is_cache
        self._first_size = 0
        """Size of the process at the first measurement since a snapshot or a check began, else 0."""
        self._first_used = 0
        """Bytes in use at that time, which excludes the free pages of the process."""
        self._keyspace = group.keyspace
        self._persistence = group.persistence
        self._measured_size = 0
        """Size of the process at the last measurement."""
        group.machine.report_holding(self._before_entry)
        group.persistence.limit_snapshots(_has_room_for_snapshot)
        group.keyspace.observers.report_string_copies(self._before_string_copy)

    def _before_string_copy(self, size: int) -> None:
        """Give up a snapshot amid an entry: with one bit in each bitmap, a short one can double the data."""
        if not _has_room_for_snapshot(size):
            self._persistence.give_up_snapshot()

    def _before_entry(self) -> None:
        if abs(process_memory.own_bytes() - self._measured_size) >= UNMEASURED_BYTES:
            self.check()

    def check(self) -> None:
        """Let go of what the machine has no room for. No entry may be running."""
        keyspace = self._keyspace
        if not keyspace.captures:
            self._first_size = 0
        if not holds_extra(keyspace):
            return
        self._measured_size = process_memory.own_bytes()
        # Freeing only costs a pause, so it begins well before writes are refused.
        free = machine_memory.available_bytes(process_memory.unused)
        if free < machine_memory.RESERVE:
            keyspace.free_at_once()
        if keyspace.captures:
            self._check_snapshot(free)

    def _check_snapshot(self, free: int) -> None:
        """Hurry or give up the snapshot or check in progress. Writes may take `free` bytes."""
        used = process_memory.bytes()
        if not self._first_size:
            self._first_size = self._measured_size
            self._first_used = used
        taken = used - self._first_used
        spare = machine_memory.until_full(process_memory.unused) - self._headroom()
        if spare < 3 * taken:  # the sooner a snapshot ends, the fewer old values it collects
            self._persistence.hurry_snapshot()
        # A snapshot must end before it costs keys or writes. But one that fits into the pages of the process
        # goes on, or a fragmented node could never shorten its log.
        has_grown = self._measured_size - self._first_size > HEADROOM // 4
        is_in_the_way = (spare < 0 and taken > HELD_MIN) or (free < HEADROOM and self._is_cache())
        if (has_grown and is_in_the_way) or (free < machine_memory.RESERVE and not _has_room_for_snapshot(0)):
            self._persistence.give_up_snapshot()
            self._keyspace.free_at_once()  # a snapshot keeps flushed databases

    def _headroom(self) -> int:
        """Return the bytes that must stay free so that no write is refused, and no cache shrinks."""
        needed = HEADROOM
        if self._limits.maxmemory and self._is_cache():
            needed = free_for_full_cache(self._limits.maxmemory, self._empty)
        return needed + HEADROOM


def holds_extra(keyspace: Keyspace) -> bool:
    """Return whether memory is held beside the state: by the garbage, or by a snapshot in progress."""
    return bool(keyspace.captures) or keyspace.garbage.is_pending


def _has_room_for_snapshot(size: int) -> bool:
    """Return whether a snapshot may take `size` more bytes. Like a read, it must work on a full node."""
    return size <= machine_memory.free_for_query()
