"""Tracks how much disk space the newest snapshot takes, and whether the snapshot in progress still fits.

A snapshot consists of *images*, each with the encoded keys of one *slot group* of eight hash slots.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

type GroupBytes = Counter[tuple[int, int]]
"""Bytes on disk by (database, slot group)."""

RECORD_OVERHEAD: Final = 32
"""Approximate bytes of a record's key and of LMDB's headers."""


class SnapshotSpace:
    """Counts the bytes that the newest snapshot and the one in progress occupy on disk.

    The size of the LMDB file cannot tell that, because the file also has older and incomplete snapshots, and
    free pages. The thread that writes snapshots updates the counts, and any thread may read them.
    """

    def __init__(self, page_bytes: int) -> None:
        self._page_bytes = page_bytes
        self.allows: Callable[[int, int, bool], bool] = lambda size, reusable, is_last: True
        """Whether the disk has space for further images (`DiskSpace.for_snapshot`)."""
        self._newest: GroupBytes = Counter()
        self._written: GroupBytes = Counter()
        """Sizes of the images that the snapshot in progress has written."""
        self.written_bytes = 0
        """Total size of those images."""
        self.newest_bytes = 0
        self.refused_bytes = 0
        """Size of a snapshot when it ran out of disk space; 0 after the next complete snapshot."""
        self.scattered_bytes = 0
        """Bytes of free pages in the file that LMDB could not reuse, so that it grew the file instead.

        A large record needs adjacent pages, so scattered free pages may be useless. They do not count as free
        space again until a snapshot has completed. Otherwise each retry of a failed snapshot would expect to
        fit into those pages, and would grow the file a little more.
        """

    def on_disk(self, record: bytes) -> int:
        """Return the bytes that a record takes on disk. LMDB rounds records above half a page up to pages."""
        size = len(record) + RECORD_OVERHEAD
        if size > self._page_bytes // 2:
            size += -size % self._page_bytes
        return size

    def begin(self) -> None:
        """Start counting a new snapshot, after the images of any incomplete one were removed."""
        self._written = Counter()
        self.written_bytes = 0

    def take(self, images: GroupBytes, free: int, *, is_last: bool) -> bool:
        """Count more images, and return whether they fit. `free` is the bytes of free pages in the file."""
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
