"""Disk space: decides whether commands that add data must be rejected.

A node must notice a lack of space before the disk is full. Below the reserve, or at the quota, it rejects
commands that add data. Reads and deletes continue, and the journal uses the reserve until there is space
again. Free pages inside the journal's file count as space: LMDB never returns them to the file system, but
reuses them.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.errors import Fault

FULL_BYTES: Final = 1 << 20
"""Free bytes below which the disk counts as full: a commit that fails then has failed for lack of space."""
RESERVE_SHARE: Final = 0.1
"""Maximum reserve as a fraction of the file system."""
AGAIN: Final = 1.1
MAP_SHARE: Final = 0.9
"""Fraction of the journal's map that may be used; the rest is needed for trimming the journal."""
MAP_SHARE_MAX: Final = 0.95
"""Fraction of the journal's map that may be used including a large entry."""
LARGE: Final = 1 << 20
"""Minimum bytes of a large entry.

Space for it is checked before it is written; the reserve covers smaller ones.
"""


def _space(path: Path) -> os.statvfs_result:
    """Return the figures of the file system that holds `path`. Raises Fault if the path is gone.

    A process keeps working on files that were deleted while it had them open. So this check, which a node
    makes every second, is the first to notice that its data directory is gone.
    """
    try:
        return os.statvfs(path)
    except FileNotFoundError:
        raise Fault(
            f"{path.absolute()} was deleted or moved while the node ran. If it was moved, move it back. "
            "Otherwise start this node with an empty data directory, but only while all other nodes are up "
            "and healthy: it fetches everything from them. A single node needs a backup"
        ) from None


def free_bytes(path: Path) -> int:
    """Return the bytes that the file system has left for this process. Raises Fault if `path` is gone."""
    space = _space(path)
    return space.f_bavail * space.f_frsize


def is_full(path: Path) -> bool:
    """Return whether the disk is full. Checked after a failed write, because LMDB may report EIO instead."""
    try:
        return free_bytes(path) < FULL_BYTES
    except (OSError, Fault):
        return False


NETWORK: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "afs", "ceph", "glusterfs", "fuse.sshfs"}
)
"""File systems on which LMDB's locks and flushes are not reliable: http://www.lmdb.tech/doc/ (caveats)."""


def filesystem(directory: Path) -> str:
    """Return the type of the file system that holds a directory, or `unknown`."""
    return mount(directory).kind


class Mount(NamedTuple):
    """Mounted file system."""

    kind: str = "unknown"
    options: str = ""
    """Mount options, separated by commas."""
    source: str = ""
    """Device, if there is one."""


def mount(directory: Path) -> Mount:
    """Return the mount that holds a directory; its kind is `unknown` if the system does not say."""
    path = str(directory.resolve())
    best = ""
    found = Mount()
    try:
        mounts = Path("/proc/self/mounts").read_text().splitlines()
    except OSError:
        return found
    for line in mounts:
        source, where, what, options, *_ = line.split()
        where = where.replace("\\040", " ")
        inside = path == where or path.startswith(where.rstrip("/") + "/")
        if inside and len(where) >= len(best):
            best = where
            found = Mount(what, options, source)
    return found


def preallocated_bytes(file: Path, end: int) -> int:
    """Return the bytes allocated to a data file after `end`, where LMDB's pages end.

    A large transaction that was aborted leaves them there, and LMDB reuses them.
    """
    try:
        found = file.stat()
    except OSError:
        return 0
    return max(0, min(found.st_size, 512 * found.st_blocks) - end)


class DiskSpace:
    """Limits for one data directory. Sizes are in bytes; a quota of 0 means none."""

    def __init__(self, path: Path, quota: int, reserve: int, map_size: int) -> None:
        self._path = path
        self._quota = quota
        self._reserve = reserve
        self._map_size = map_size

    @property
    def reserve(self) -> int:
        """Bytes of this file system that are kept free."""
        space = _space(self._path)
        return min(self._reserve, int(space.f_blocks * space.f_frsize * RESERVE_SHARE))

    def for_snapshot(self, size: int, held: int, written: int) -> bool:
        """Return whether `size` bytes of a snapshot may be written to a file with `held` bytes of free pages.

        The growth of the file must leave the reserve to the journal. The file may grow even if it has enough
        free pages, because large records need adjacent ones. But that must not use up the reserve. Without a
        few free pages the journal cannot even be trimmed, and no space could ever be freed.

        A small snapshot may use the reserve; `written` is its bytes so far. After deletes on a full disk,
        only such a snapshot lets the journal be trimmed.
        """
        reserve = self.reserve
        free = free_bytes(self._path)
        if size <= held or written + size <= reserve // 8:
            return free >= reserve // 8 + size
        return free >= reserve + size - held

    def for_entry(self, size: int, *, journal_used: int, journal_free: int) -> str | None:
        """Return why a large entry cannot be written, or None.

        This must be checked before the write: a write that has begun would wait for space, and all later
        writes with it.
        """
        if journal_used + size > self._map_size * MAP_SHARE_MAX:
            return f"the journal's map of {_mib(self._map_size)} has no room for {_mib(size)} more"
        reserve = self.reserve
        free = free_bytes(self._path)
        if size <= max(free - reserve // 2, journal_free // 2 - reserve):
            return None
        return f"the disk has no room for {_mib(size)} at once: {_mib(free)} left, the last of it in reserve"

    def for_followers(self, journal_used: int) -> bool:
        """Return whether the journal may keep entries for followers that catch up.

        It may not if clients' commands would have to be rejected for that.
        """
        maximum = min(free_bytes(self._path), self._map_size // 2, self._quota // 4 or self._map_size)
        return journal_used <= maximum

    def shortage(self, *, used: int, journal_used: int, journal_free: int, refusing: bool) -> str | None:
        """Return why no data can be added now, or None.

        `used` is the bytes of pages in use, journal and snapshots together. `refusing` says whether data is
        rejected at present. In that case a little more free space is required, so that the node does not
        switch back and forth.
        """
        if self._quota and used >= (self._quota / AGAIN if refusing else self._quota):
            return f"the quota of {_mib(self._quota)} is used up"
        if journal_used >= self._map_size * MAP_SHARE:
            return f"the journal has nearly reached its map size of {_mib(self._map_size)}"
        reserve = self.reserve
        free = free_bytes(self._path)
        if refusing:
            reserve = int(reserve * AGAIN)
        # A large entry needs adjacent pages. So the journal's free pages are enough by themselves only if
        # they are many.
        if journal_free >= 2 * reserve or (free >= reserve / 2 and free + journal_free >= reserve):
            return None
        return f"the disk is nearly full: {_mib(free)} left, {_mib(reserve)} are kept in reserve"


def _mib(size: int) -> str:
    return f"{size / (1 << 20):,.1f} MiB"
