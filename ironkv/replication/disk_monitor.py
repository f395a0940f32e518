"""Disk monitor: notices when the disk is too full for commands that add data, and when it has space again."""

from __future__ import annotations

import logging
from typing import Final

from ironkv.errors import NoRoom
from ironkv.storage.disk_space import LARGE, DiskSpace
from ironkv.storage.journal import Journal
from ironkv.storage.snapshots.store import SnapshotStore

log = logging.getLogger(__name__)

IDLE_EVERY_MS: Final = 1_000.0
"""Interval in ms at which an idle node checks the space on its disk."""


class DiskMonitor:
    """Compares the sizes of the journal and the snapshots with `space`. Times are steady times in ms."""

    def __init__(self, space: DiskSpace, journal: Journal, snapshots: SnapshotStore) -> None:
        self.space = space
        self._journal = journal
        self._snapshots = snapshots
        snapshots.room_for = space.for_snapshot
        self.lacking: str | None = None
        """Reason why the disk is too full for commands that add data, or None."""
        self.keeps_for_followers = True
        """Whether the disk has space to keep the journal entries that followers still lack."""
        self._due_ms = 0.0
        """Time at which an idle node checks again."""
        self._index = 0
        """Last durable index at the last periodic check."""
        self._free_bytes = 0
        """Free bytes on the disk after the newest journal write that needed space."""

    def run_periodic(self, durable_index: int, now_ms: float) -> None:
        """Check the space if the journal has grown, if the disk is full, or after `IDLE_EVERY_MS`."""
        if durable_index != self._index or now_ms >= self._due_ms or self.lacking is not None:
            self._index = durable_index
            self._due_ms = now_ms + IDLE_EVERY_MS
            self._check()

    def check_entry(self, size: int) -> None:
        """Raise NoRoom if the disk has no space for an entry of `size` bytes."""
        if size >= LARGE:
            used, free = self._journal_bytes()
            if lacking := self.space.for_entry(size, journal_used=used, journal_free=free):
                raise NoRoom(f"MISCONF {lacking}. The command was not executed")

    def on_write(self, free_bytes: int) -> bool:
        """Handle the end of a journal write. If the disk may be nearly full, check its space at once.

        Return whether `lacking` may have changed.
        """
        if free_bytes == self._free_bytes:
            return False
        self._free_bytes = free_bytes
        if free_bytes < 2 * self.space.reserve:
            self._check()
        return True

    def _journal_bytes(self) -> tuple[int, int]:
        """Return the bytes of the journal's files that are in use, and those that can be reused."""
        sizes = self._journal.view()
        return int(sizes["bytes_used"] - sizes["bytes_free"]), int(sizes["bytes_free"])

    def _check(self) -> None:
        used, free = self._journal_bytes()
        snapshots = self._snapshots.view()
        lacking = self.space.shortage(
            used=used + snapshots["bytes_used"] - snapshots["bytes_free"],
            journal_used=used,
            journal_free=free,
            refusing=self.lacking is not None,
        )
        if (lacking is None) != (self.lacking is None):
            if lacking is None:
                log.info("the disk has space again: accepting all commands")
            else:
                log.error("%s: commands that add data are refused", lacking)
        self.lacking = lacking
        self.keeps_for_followers = self.space.for_followers(used)
