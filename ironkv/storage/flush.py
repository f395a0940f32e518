"""Portable fsync of files and directories, so that written data survives a power cut.

On macOS, fsync and O_DSYNC only hand the data to the drive, which may keep it in a volatile cache.
F_FULLFSYNC also flushes that cache (see fsync(2) of macOS).
"""

import errno
import fcntl
import os
from pathlib import Path
from typing import Final

FULL_FSYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""The command of fcntl that empties the drive's cache, on systems where fsync does not."""


def flush(fd: int) -> None:
    """Make the content of an open file durable. Raises OSError."""
    if FULL_FSYNC is not None:
        try:
            fcntl.fcntl(fd, FULL_FSYNC)
            return
        except OSError as error:
            # Any other error is a failed flush, which a second attempt could report as a success.
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
    os.fsync(fd)


def sync_directory(path: Path) -> None:
    """Make the names in a directory durable: fsync of a file does not cover its name. Raises OSError."""
    handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        flush(handle)
    finally:
        os.close(handle)


def sync_own_name(directory: Path) -> None:
    """Fsync the parents of a directory that may be new, so that the directory survives a power cut.

    The parents may be new too, as `data` in `data/node1`. The syncs end at the mount point, and at a parent
    that this process cannot read and write, because it has not created anything there. Raises OSError.
    """
    directory = Path(os.path.realpath(directory))
    for parent in directory.parents:
        if os.path.ismount(directory) or not os.access(parent, os.R_OK | os.W_OK, effective_ids=True):
            return
        sync_directory(parent)
        directory = parent


def flush_drive(path: Path) -> None:
    """Flush the drive's cache after an O_DSYNC write to `path`. Only macOS needs this. Raises OSError."""
    if FULL_FSYNC is not None:
        handle = os.open(path, os.O_RDONLY)
        try:
            flush(handle)
        finally:
            os.close(handle)
