"""Frees garbage and aborts snapshots when a node needs the memory to apply log entries.

A follower may need much more memory than the leader did at the same entry. For example, it may still hold
*garbage* (deleted data that is freed gradually, such as a flushed database), or its own running snapshot may
keep old values alive. The follower cannot reject the entry, and its reports of free memory (`free_memory`)
would reach the leader too late.

So while a node holds such extra memory, it checks its free memory between entries, and releases the extra
memory if it runs short. Garbage and running snapshots are not part of the replicated state, so this never
changes the result of an entry (design/costs-and-memory.md).

There is one more way to get memory. A follower that runs short while it loads a snapshot from the leader may
free its old keys before the loading has finished (`storage.snapshots.transfer`).
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.features.memory.limit import HEADROOM, free_for_full_cache
from ironkv.state.commands.admin.process_memory import process_memory

if TYPE_CHECKING:
    from ironkv.features.memory.unpack_budget import UnpackBudget
    from ironkv.replication.group import Group
    from ironkv.state.keyspace.keyspace import Keyspace

UNMEASURED_BYTES: Final = 1 << 20
"""Change of the process size in bytes after which free memory is checked before the next entry (0.1 ms)."""
RETAINED_MIN: Final = machine_memory.RESERVE
"""Bytes that a snapshot may use before it is aborted just to keep headroom. A third is for its buffers."""


class MemoryPressure:
    """The check that frees garbage immediately, and aborts a running snapshot, when memory runs short."""

    def __init__(self, group: Group, is_cache: Callable[[], bool], unpack_budget: UnpackBudget) -> None:
        self._unpack_budget = unpack_budget
        self._limits = group.settings.limits
        self._is_cache = is_cache
        self._first_size = 0
        """Process size at the first measurement during the current snapshot or comparison; 0 if none runs."""
        self._first_used = 0
        """Bytes in use at that time, which excludes the free pages of the process."""
        self._keyspace = group.keyspace
        self._persistence = group.persistence
        self._measured_size = 0
        """Size of the process at the last measurement."""
        group.machine.set_memory_check(self._before_entry)
        group.persistence.limit_snapshots(_has_room_for_snapshot)
        group.keyspace.observers.report_string_copies(self._before_string_copy)

    def _before_string_copy(self, size: int) -> None:
        """Abort the running snapshot if there is no memory to copy a string of `size` bytes for it.

        A snapshot needs the old value, so a string is copied before it is changed in place. This check runs
        in the middle of an entry, because the usual check between entries could come too late. A short entry
        that sets one bit in each of many bitmaps copies all of them, and can double the memory use.
        """
        if not _has_room_for_snapshot(size):
            self._persistence.give_up_snapshot()

    def _before_entry(self) -> None:
        if abs(process_memory.own_bytes() - self._measured_size) >= UNMEASURED_BYTES:
            self.check()

    def check(self) -> None:
        """Release garbage and snapshots if memory is short. Call this only between entries."""
        self._unpack_budget.follow()  # first, because compression costs less than losing a snapshot
        keyspace = self._keyspace
        if not keyspace.captures:
            self._first_size = 0
        self._measured_size = process_memory.own_bytes()
        if not retains_extra_memory(keyspace):
            return
        # Freeing garbage costs nothing but a pause, so do it well before writes would be refused.
        free = machine_memory.available_bytes(process_memory.unused)
        if free < machine_memory.RESERVE:
            keyspace.free_garbage_now()
        if keyspace.captures:
            self._check_snapshot(free)

    def _check_snapshot(self, free: int) -> None:
        """Speed up or abort the running snapshot or comparison. `free` is the bytes that writes may take."""
        used = process_memory.bytes()
        if not self._first_size:
            self._first_size = self._measured_size
            self._first_used = used
        taken = used - self._first_used
        spare = machine_memory.until_full(process_memory.unused) - self._headroom()
        if spare < 3 * taken:  # the sooner a snapshot finishes, the fewer old values it keeps
            self._persistence.hurry_snapshot()
        # Abort a snapshot before it causes evictions or refused writes. But let it continue if it only reuses
        # pages that the process already has. Otherwise a fragmented node could never finish a snapshot and
        # trim its log.
        has_grown = self._measured_size - self._first_size > HEADROOM // 4
        is_in_the_way = (spare < 0 and taken > RETAINED_MIN) or (free < HEADROOM and self._is_cache())
        if (has_grown and is_in_the_way) or (free < machine_memory.RESERVE and not _has_room_for_snapshot(0)):
            self._persistence.give_up_snapshot()
            self._keyspace.free_garbage_now()  # the snapshot was keeping flushed databases alive

    def _headroom(self) -> int:
        """Return the bytes that must stay free so that no write is refused, and no cache shrinks."""
        needed = HEADROOM
        if self._limits.maxmemory and self._is_cache():
            needed = free_for_full_cache(self._limits.maxmemory)
        return needed + HEADROOM


def retains_extra_memory(keyspace: Keyspace) -> bool:
    """Return whether garbage or a running snapshot or comparison uses memory in addition to the data."""
    return bool(keyspace.captures) or keyspace.garbage.is_pending


def _has_room_for_snapshot(size: int) -> bool:
    """Return whether a snapshot may allocate `size` more bytes. Like a read, it may use the reserve."""
    return size <= machine_memory.free_for_query()
