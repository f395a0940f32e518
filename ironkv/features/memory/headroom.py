"""Room for writes: how many bytes they may add, and their error while the disk or the memory is full."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ironkv.errors import OUT_OF_MEMORY, NotAvailable, OutOfSpace
from ironkv.features.memory import machine_memory
from ironkv.server.admission import Headroom
from ironkv.state.commands.admin.process_memory import URGENT, USUAL, process_memory
from ironkv.state.import_limit import import_limit

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.features.memory.counted_memory import CountedMemory
    from ironkv.features.memory.free_memory import FreeMemory

MARGIN_MIN: Final = 48 << 20
MARGIN_SHARE: Final = 0.075
"""Margin by which writes may exceed `limits.maxmemory`: the larger of these bytes and of this share of it.

The margin is three quarters of what docs/reference/guarantees.md promises. The rest is for errors of the
estimates.
"""
PROMISED_MARGIN: Final = 4 / 3
"""The promised margin as a multiple of that one."""
FAR_SHARE: Final = 2 / 3
"""Share of the limit up to which the resident size stands in for the memory in use.

The resident size is an upper bound, and takes microseconds to read. Measuring the memory in use can block a
large node for 80 ms.
"""
AMPLE_MIN: Final = 256 << 20
"""Fewest bytes that the machine must leave to writes for `Headroom.is_ample`."""
UNNOTICED_MIN: Final = 4 << 20
"""Bytes of writes after which a leader near its limit checks the memory again."""
IMPORTING: Final = 0.05
"""Maximum share of the time for measurements while keys arrive from another shard."""


def margin_of(limit: int) -> int:
    """Return the bytes by which writes may exceed this value of `limits.maxmemory`."""
    return max(MARGIN_MIN, int(limit * MARGIN_SHARE))


class WriteHeadroom:
    """Decision whether commands may add data."""

    def __init__(self, settings: Settings, memory: CountedMemory, free: FreeMemory) -> None:
        self._settings = settings
        self._memory = memory
        self._free = free
        self._memory_full = False
        self._limit = self._base = 0
        """`limits.maxmemory`, and the bytes at which the margin begins.

        The margin normally begins at the limit. If the limit was set below the memory in use, it begins at
        that memory instead, because Redis lets some writes pass in this case, too.
        """
        self._measurement = self._unmeasured = 0
        """`CountedMemory.measurements` at the last call of `headroom`, and the bytes admitted since."""

    def check_memory(self, *, urgent: bool = False) -> None:
        """Compare the memory in use with `limits.maxmemory`.

        `urgent` requests a more recent measurement, because a write is about to be rejected.
        """
        limit = self._settings.limits.maxmemory
        if process_memory.own_bytes() < FAR_SHARE * limit:
            self._memory_full = False
            return
        share = URGENT if urgent else USUAL
        if urgent:
            self._memory.notice_clears()
        self._memory_full = limit > 0 and self._memory.bytes(share) > limit

    def headroom(self, admitted: int, *, evicts: bool) -> Headroom:
        """Return the room for writes, after writes of `admitted` bytes. This includes `check_memory`."""
        limit = self._settings.limits.maxmemory
        memory = self._memory
        machine = self._free.for_writes()
        table = self._free.for_table()
        if not limit:
            self._limit = 0
            self._memory_full = False
            return Headroom(machine_memory.UNLIMITED, machine, table, machine_memory.UNLIMITED, 0)
        margin = margin_of(limit)
        if (resident := process_memory.own_bytes()) < FAR_SHARE * limit:
            self._limit = self._base = limit
            self._memory_full = False
            evictable = max(0, resident - process_memory.unused - memory.empty) if evicts else 0
            data = limit + margin - resident
            # A meter stops a write that makes the process grow by `machine` bytes, which is before `data`.
            is_ample = AMPLE_MIN <= machine <= data
            return Headroom(data, machine, table, limit - resident, evictable, is_ample)
        if self._measurement != memory.measurements:
            self._unmeasured = 0
        self._unmeasured += admitted
        self._measurement = memory.measurements
        memory.notice_clears()
        # Only a measurement notices the writes that reuse free pages.
        is_urgent = self._unmeasured > 4 * margin or admitted > margin // 4 * 3
        used = memory.bytes(URGENT if is_urgent else USUAL)
        if limit != self._limit:
            self._base = max(limit, used)
        else:  # under the same limit, the base only falls
            self._base = max(limit, min(used, self._base))
        self._limit = limit
        self._memory_full = used > limit
        # If deleted data frees less than estimated, the writes that took its room would exceed the margin.
        data = self._base + margin - used - memory.uncertain
        if evicts:
            return Headroom(data, machine, table, data, max(0, used - memory.empty))
        return Headroom(data, machine, table, max(limit - used, UNNOTICED_MIN), 0)

    def headroom_for_import(self, *, is_frozen: bool) -> int:
        """Return the bytes that the keys of a move may add, which may be negative. Nothing is evicted for it.

        Once the moving slots are frozen, their clients wait for the move to end. So the last keys may also
        take half of the margin.
        """
        limit = self._settings.limits.maxmemory
        memory = self._memory
        machine = self._free.for_writes()
        if not limit:
            return machine
        memory.notice_clears()
        used = memory.bytes(IMPORTING)
        highest = limit + MARGIN_MIN // 2 if is_frozen else import_limit(limit, memory.empty)
        return min(highest - used, machine)

    def refusal(self, lacking: str | None, *, may_be_full: bool) -> NotAvailable | None:
        """Return the error for commands that add data, or None. `lacking` says why the disk is full.

        Full memory is a reason only on a leader that cannot evict keys (`may_be_full`). A follower applies
        the log whatever its own limit is.
        """
        if lacking is not None:
            return OutOfSpace(f"MISCONF {lacking}. Commands that add data are refused until there is room")
        if self._memory_full and may_be_full:
            return OUT_OF_MEMORY
        return None
