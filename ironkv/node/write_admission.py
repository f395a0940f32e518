"""Write admission: rejects commands that add data while disk or memory are full."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ironkv.commands.admin.process_memory import URGENT, USUAL
from ironkv.errors import OUT_OF_MEMORY, NotAvailable

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.node.counted_memory import CountedMemory


class WriteAdmission:
    """Decision whether commands may add data."""

    def __init__(self, settings: Settings, memory: CountedMemory) -> None:
        self._settings = settings
        self._memory = memory
        self._on_disk: NotAvailable | None = None
        self._memory_full = False

    def check_memory(self, *, urgent: bool = False) -> None:
        """Compare the memory in use with `limits.maxmemory`.

        `urgent` requests a more recent measurement, because a write is about to be rejected.
        """
        limit, share = self._settings.limits.maxmemory, URGENT if urgent else USUAL
        if urgent:
            self._memory.notice_clears()
        self._memory_full = limit > 0 and self._memory.bytes(share) > limit

    def refusal(self, lacking: str | None, *, may_be_full: bool) -> NotAvailable | None:
        """Return the error for commands that add data, or None. `lacking` says why the disk is full.

        Only the memory of a leader that cannot evict keys counts (`may_be_full`). A follower applies the log
        whatever its own limit is.
        """
        if lacking is None:
            self._on_disk = None
        elif self._on_disk is None:
            refusal = f"MISCONF {lacking}. Commands that add data are refused until there is room"
            self._on_disk = NotAvailable(refusal)
        return self._on_disk or (OUT_OF_MEMORY if self._memory_full and may_be_full else None)
