"""Room for writes: how many bytes they may add, and their error while the disk or the memory is full."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ironkv.errors import OUT_OF_MEMORY, NoRoom, NotAvailable
from ironkv.features.memory import machine_memory
from ironkv.server.admission import MemoryRoom
from ironkv.state.commands.admin.process_memory import URGENT, USUAL, process_memory
from ironkv.state.tables.sharding import import_limit

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.features.memory.counted_memory import CountedMemory

MARGIN_MIN: Final = 48 << 20
MARGIN_SHARE: Final = 0.075
"""Margin by which writes may exceed `limits.maxmemory`: the larger of these bytes and of this share of it.

It is three quarters of what docs/reference/guarantees.md promises. The rest is for errors of the estimates.
"""
UNNOTICED_MIN: Final = 4 << 20
"""Bytes of writes after which a leader near its limit checks the memory again."""
IMPORTING: Final = 0.05
"""Maximum share of the time for measurements while keys arrive from another shard."""


class RoomForWrites:
    """Decision whether commands may add data."""

    def __init__(self, settings: Settings, memory: CountedMemory) -> None:
        self._settings = settings
        self._memory = memory
        self._on_disk: NotAvailable | None = None
        self._memory_full = False
        self._limit = self._base = 0
        """`limits.maxmemory`, and the bytes at which the margin begins.

        These are more if the limit was set below the memory in use: Redis lets some writes pass then.
        """
        self._measurement = self._unmeasured = 0
        """Value of `CountedMemory.measurements` at the last call of `room`, and the bytes admitted since."""

    def check_memory(self, *, urgent: bool = False) -> None:
        """Compare the memory in use with `limits.maxmemory`.

        `urgent` requests a more recent measurement, because a write is about to be rejected.
        """
        limit = self._settings.limits.maxmemory
        share = URGENT if urgent else USUAL
        if urgent:
            self._memory.notice_clears()
        self._memory_full = limit > 0 and self._memory.bytes(share) > limit

    def room(self, admitted: int, *, evicts: bool) -> MemoryRoom:
        """Return the room for writes, after writes of `admitted` bytes. It also does `check_memory`."""
        limit = self._settings.limits.maxmemory
        memory = self._memory
        machine = machine_memory.available_bytes(process_memory.unused)
        if not limit:
            self._limit = 0
            self._memory_full = False
            return MemoryRoom(machine_memory.UNLIMITED, machine, machine_memory.UNLIMITED, 0)
        margin = max(MARGIN_MIN, int(limit * MARGIN_SHARE))
        self._unmeasured = admitted + (self._unmeasured if self._measurement == memory.measurements else 0)
        self._measurement = memory.measurements
        memory.notice_clears()
        # Only a measurement notices the writes that reuse free pages.
        used = memory.bytes(URGENT if self._unmeasured > 4 * margin or admitted > margin // 4 * 3 else USUAL)
        self._base = max(limit, used if limit != self._limit else min(used, self._base))
        self._limit = limit
        self._memory_full = used > limit
        data = self._base + margin - used
        if evicts:
            return MemoryRoom(data, machine, data, max(0, used - memory.empty))
        return MemoryRoom(data, machine, max(limit - used, UNNOTICED_MIN), 0)

    def room_for_import(self, *, is_frozen: bool, transient: int = 0) -> int:
        """Return the bytes that the keys of a move may add, which may be negative. Nothing is evicted for it.

        Clients wait for frozen slots, so the last keys of these may also take half of the margin. The process
        may hold `transient` bytes only until a snapshot ends.
        """
        limit = self._settings.limits.maxmemory
        memory = self._memory
        machine = machine_memory.available_bytes(process_memory.unused)
        if not limit:
            return machine
        memory.notice_clears()
        # The size of the process also shows what the estimate for a few large keys misses.
        used = max(memory.bytes(IMPORTING), memory.of_process(IMPORTING) - transient)
        highest = limit + MARGIN_MIN // 2 if is_frozen else import_limit(limit, memory.empty)
        return min(highest - used, machine)

    def refusal(self, lacking: str | None, *, may_be_full: bool) -> NotAvailable | None:
        """Return the error for commands that add data, or None. `lacking` says why the disk is full.

        Only the memory of a leader that cannot evict keys counts (`may_be_full`). A follower applies the log
        whatever its own limit is.
        """
        if lacking is None:
            self._on_disk = None
        elif self._on_disk is None:
            refusal = f"MISCONF {lacking}. Commands that add data are refused until there is room"
            self._on_disk = NoRoom(refusal)
        return self._on_disk or (OUT_OF_MEMORY if self._memory_full and may_be_full else None)
