"""Room for snapshots: how much of the disk the newest one takes, and whether the next one may grow."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final, TypeAlias

GroupBytes: TypeAlias = Counter[tuple[int, int]]
"""Bytes on the disk by (database, group)."""

RECORD_OVERHEAD: Final = 32
"""Approximate bytes of a record's key and of LMDB's headers."""


class SnapshotSpace:
    """Sizes of one `SnapshotStore`, in bytes. The thread that writes reports them; any thread may read.

    The size of the file does not tell that of the newest snapshot, because the file also holds older and
    incomplete ones.
    """

    def __init__(self, page_bytes: int) -> None:
        self._page_bytes = page_bytes
        self.allows: Callable[[int, int, bool], bool] = lambda size, reusable, is_last: True
        """Whether the disk has space for further images (`DiskSpace.for_snapshot`)."""
        self._newest: GroupBytes = Counter()
        self._written: GroupBytes = Counter()
        """Images of the snapshot in progress."""
        self.written_bytes = 0
        """Size of these images."""
        self.newest_bytes = 0
        self.refused_bytes = 0
        """Size that a snapshot had reached when it found no room; 0 once another one is complete."""
        self.scattered_bytes = 0
        """Free pages that were left when the file last grew. A large record needs adjacent pages.

        They do not count as room until a snapshot is complete. Otherwise each repetition of a failed snapshot
        would rely on them, and enlarge the file a little more.
        """

    def on_disk(self, record: bytes) -> int:
        """Return the space that a record takes. LMDB gives whole pages to one of more than half a page."""
        size = len(record) + RECORD_OVERHEAD
        if size > self._page_bytes // 2:
            size += -size % self._page_bytes
        return size

    def begin(self) -> None:
        """Record that the images of an incomplete snapshot are gone."""
        self._written = Counter()
        self.written_bytes = 0

    def take(self, images: GroupBytes, free: int, *, is_last: bool) -> bool:
        """Count further images, and return whether they fit. `free` has the free pages of the file."""
        self._written.update(images)
        self.written_bytes += images.total()
        self.scattered_bytes = min(self.scattered_bytes, free)
        fits = self.allows(images.total(), free - self.scattered_bytes, is_last)
        if not fits:
            self.refused_bytes = self.written_bytes
        return fits

    def finish(self, *, shares_images: bool) -> None:
        """Record that the snapshot in progress is complete."""
        older = self._newest if shares_images else {}
        self.set_newest(Counter({**older, **self._written}))

    def set_newest(self, images: GroupBytes) -> None:
        self._newest = images
        self.newest_bytes = images.total()
        self.written_bytes = 0
        self.refused_bytes = 0
        self.scattered_bytes = 0
