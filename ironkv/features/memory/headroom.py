"""Headroom: how many more bytes writes may add, and the error that they get when memory or disk is full."""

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
"""Margin by which writes may exceed `limits.maxmemory`: this fraction of it, but at least `MARGIN_MIN` bytes.

This is three quarters of the margin that the documentation promises. The last quarter covers errors in the
estimated sizes of writes.
"""
PROMISED_MARGIN: Final = 4 / 3
"""The documented margin, as a multiple of `margin_of`."""
FAR_SHARE: Final = 2 / 3
"""Fraction of the limit below which the resident size (RSS) is used instead of measuring the memory in use.

The resident size is an upper bound, and takes microseconds to read. Asking the allocators for the memory in
use can block a large node for 80 ms.
"""
AMPLE_MIN: Final = 256 << 20
"""Minimum bytes that writes may take from the machine for `Headroom.is_ample` to be true."""
UNNOTICED_MIN: Final = 4 << 20
"""Bytes of writes after which a leader that is close to `maxmemory` checks its memory again."""
IMPORTING: Final = 0.05
"""Maximum fraction of the time that measurements may take while keys arrive from another shard."""


def margin_of(limit: int) -> int:
    """Return the bytes by which writes may exceed this value of `limits.maxmemory`."""
    return max(MARGIN_MIN, int(limit * MARGIN_SHARE))


class WriteHeadroom:
    """The calculation of how much data commands may still add."""

    def __init__(self, settings: Settings, memory: CountedMemory, free: FreeMemory) -> None:
        self._settings = settings
        self._memory = memory
        self._free = free
        self._memory_full = False
        self._limit = self._base = 0
        """The last seen `limits.maxmemory`, and the memory use in bytes from which the margin is counted.

        The margin normally starts at the limit. If an operator sets the limit below the memory that is
        already in use, the margin starts at that memory instead. Redis also accepts some writes in this
        situation.
        """
        self._measurement = self._unmeasured = 0
        """`CountedMemory.measurements` at the last call of `headroom`, and the bytes admitted since."""

    def check_memory(self, *, urgent: bool = False) -> None:
        """Update whether the memory in use exceeds `limits.maxmemory`, for `refusal`.

        `urgent` asks for a more recent measurement, because a write is about to be refused.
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
        """Return the headroom for writes. Like `check_memory`, this updates whether the memory is full.

        `admitted` is the estimated bytes of the writes that were accepted since the last call. `evicts` says
        whether this node evicts keys when it is full.
        """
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
            # A dry run aborts a write once the process has grown by `machine` bytes. If that is less than
            # `data`, the write cannot exceed `maxmemory` and its margin either.
            is_ample = AMPLE_MIN <= machine <= data
            return Headroom(data, machine, table, limit - resident, evictable, is_ample)
        if self._measurement != memory.measurements:
            self._unmeasured = 0
        self._unmeasured += admitted
        self._measurement = memory.measurements
        memory.notice_clears()
        # Writes that reuse free pages do not raise the resident size, so only a measurement notices them.
        is_urgent = self._unmeasured > 4 * margin or admitted > margin // 4 * 3
        used = memory.bytes(URGENT if is_urgent else USUAL)
        if limit != self._limit:
            self._base = max(limit, used)
        else:  # under the same limit, the base only falls
            self._base = max(limit, min(used, self._base))
        self._limit = limit
        self._memory_full = used > limit
        # Deleted data may free less memory than estimated. Writes must not rely on that memory, or they could
        # exceed the margin.
        data = self._base + margin - used - memory.uncertain
        if evicts:
            return Headroom(data, machine, table, data, max(0, used - memory.empty))
        return Headroom(data, machine, table, max(limit - used, UNNOTICED_MIN), 0)

    def headroom_for_import(self, *, is_frozen: bool) -> int:
        """Return the bytes that keys from another shard may add. The result may be negative.

        No keys are evicted for a slot move. `is_frozen` says that the moving slots are frozen, so their
        clients are blocked until the move completes. The last keys may then also use half of the minimum
        margin.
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
        """Return the error for commands that add data, or None if they are accepted.

        `lacking` is the reason why the disk is full, or None. `may_be_full` is true on a leader that cannot
        evict keys, which is the only node that refuses writes with OOM. A follower applies the log regardless
        of its own `maxmemory`.
        """
        if lacking is not None:
            return OutOfSpace(f"MISCONF {lacking}. Commands that add data are refused until space is freed")
        if self._memory_full and may_be_full:
            return OUT_OF_MEMORY
        return None
