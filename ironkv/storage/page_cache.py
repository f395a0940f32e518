"""Evicts a node's files from the kernel's page cache, so that a check for corruption reads the real disk.

The kernel may cache a file for months, and verifying the cached copy would say nothing about the disk.
"""

import mmap
import os
import sys
from contextlib import suppress
from pathlib import Path

from ironkv.system import heap


def drop_cached_pages(directory: Path) -> None:
    """Ask Linux to forget its copies of the data in the directory of a journal or of snapshots.

    This changes no content, so other threads may use the files at the same time.
    """
    if sys.platform != "linux":
        return
    # Not lock.mdb: if LMDB uses that file, closing any descriptor of it would release LMDB's locks.
    for path in (directory / "data.mdb", directory / "wal"):
        with suppress(FileNotFoundError), path.open("rb") as file:
            _release_mapped_pages(path)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _release_mapped_pages(path: Path) -> None:
    """Release the pages of LMDB's read-only map of a file, because the kernel drops no mapped page."""
    ending = b" " + os.fsencode(path.resolve())
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        if line.endswith(ending):
            begin, end = (int(address, 16) for address in line.split()[0].split(b"-"))
            heap.advise(begin, end - begin, mmap.MADV_DONTNEED)
