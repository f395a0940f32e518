"""Plans a node's disk space, and decides when the node must reject commands that add data.

A node has two large files: the *journal*, which is the Raft log, and the file with the snapshots. Deleting
keys frees disk space only after the next snapshot, and that snapshot is written while the current one still
exists. So a node must stop accepting data while there is still space for another snapshot. It divides the
free space and the space of its two files like this:

    | reserve | journal: a fifth of the rest | current snapshot | next snapshot | spare |

When no spare space is left, or `disk.quota` is reached, the node is *refusing*: it rejects commands that add
data. Reads and deletes continue, and the journal may use the reserve to log the deletes. Entries are
*unsaved* if no snapshot includes them yet.

LMDB reuses the free pages of a file, but never shrinks the file. Space that the journal has once used can
therefore never hold a snapshot. So the node takes a snapshot, and trims the journal, before the journal
outgrows its *share*, the fifth in the diagram. The whole share counts as used even while the journal is
smaller. How much data a node accepts thus depends only on its disk, and not on how large its journal has
grown so far. The journal's *map* is LMDB's size limit for it, `journal.map_size`.
"""

import fcntl
import os
import re
import struct
import sys
from contextlib import suppress
from math import ceil
from pathlib import Path
from typing import Final, NamedTuple

FULL_BYTES: Final = 1 << 20
"""Free bytes below which a failed write is attributed to a full disk, and not to a faulty one."""
RESERVE_SHARE: Final = 0.1
"""Maximum reserve as a fraction of the file system."""
AGAIN: Final = 1.1
"""Hysteresis: a refusing node needs this much more than the reserve or the quota to accept data again."""
JOURNAL_SHARE: Final = 0.2
"""Fraction of a node's space that is set aside for the journal."""
FRAGMENTATION: Final = 1.1
"""Factor on a snapshot's size that allows for free pages which are too scattered to be reused."""
GROWTH_MIN: Final = 1 << 20
"""Fewest bytes of new entries for which a snapshot is taken early."""
OVERDRAFT: Final = 8 << 20
"""Bytes by which one entry may exceed the spare space, so that a batch of deletes is not rejected."""
MAP_SHARE: Final = 0.9
"""Fraction of the journal's map that may be used; the rest is needed for trimming the journal."""
MAP_SHARE_MAX: Final = 0.95
"""Fraction of the journal's map that may be used including a large entry."""
LARGE: Final = 1 << 20
"""Size in bytes from which the free space is checked before an entry is logged.

Smaller entries need no check, because they fit into the reserve.
"""
BTRFS_IOC_SYNC: Final = 0x9408
"""The ioctl behind `btrfs filesystem sync` (linux/btrfs.h). Other file systems reject it."""
BTRFS_IOC_FS_INFO: Final = 0x8400941F
"""The ioctl that describes a Btrfs volume in 1,024 bytes. The second u64 is the number of devices."""
FS_IOC_SETFLAGS: Final = 0x40086602
FS_NOCOW_FL: Final = 0x00800000
"""The ioctl and the flag behind `chattr +C` (linux/fs.h)."""


def _space(path: Path) -> os.statvfs_result:
    """Return `os.statvfs` for `path`, or for its parent if `path` was deleted while the node ran."""
    try:
        return os.statvfs(path)
    except FileNotFoundError:
        if path == path.parent:
            raise
        return _space(path.parent)


def free_bytes(path: Path) -> int:
    """Return the bytes that the file system has left for this process."""
    space = _space(path)
    return space.f_bavail * space.f_frsize


def update_free_bytes(path: Path) -> None:
    """Make `free_bytes` account for all writes so far. This may wait for the disk.

    Btrfs updates its free space only when it commits a transaction, by default every 30 s, and an fsync does
    not do that. So it may still report 39 MB after 23 MB of them were written and synced.
    """
    with suppress(OSError):
        directory = os.open(path, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, BTRFS_IOC_SYNC)
        finally:
            os.close(directory)


def disable_copy_on_write(path: Path) -> None:
    """Make Btrfs overwrite the future files of this directory in place, as other file systems do.

    Otherwise Btrfs puts each write into a new extent, and frees an old extent only when all of it has been
    overwritten. LMDB reuses scattered pages, so a file of 35 MB can come to occupy 46 MB, and the snapshot
    that should free the pages of deleted keys finds no space.

    Such files have no checksums of Btrfs, but each record has its own. A volume with several devices is left
    alone, because Btrfs needs its checksums to choose the intact copy of a mirror.
    """
    with suppress(OSError):
        directory = os.open(path, os.O_RDONLY)
        try:
            (devices,) = struct.unpack_from("=8xQ", fcntl.ioctl(directory, BTRFS_IOC_FS_INFO, bytes(1024)))
            if devices == 1:
                fcntl.ioctl(directory, FS_IOC_SETFLAGS, struct.pack("=I4x", FS_NOCOW_FL))
        finally:
            os.close(directory)


def is_full(path: Path) -> bool:
    """Return whether the disk is full. Checked after a failed write, because LMDB may report EIO instead."""
    try:
        return free_bytes(path) < FULL_BYTES
    except OSError:
        return False


MOUNTS: Final = Path("/proc/self/mounts")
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
    path = os.fsencode(directory.resolve())
    best = b""
    found = Mount()
    try:
        # Bytes, because any mount of the machine may have a name in any encoding.
        mounts = MOUNTS.read_bytes().split(b"\n")
    except OSError:
        return found
    for line in filter(None, mounts):
        source, where, what, options, *_ = line.split(b" ")
        # The kernel writes a space, a tab, a line break and a backslash in octal, such as \040.
        where = re.sub(rb"\\([0-3][0-7]{2})", lambda escape: bytes([int(escape[1], 8)]), where)
        inside = path == where or path.startswith(where.rstrip(b"/") + b"/")
        if inside and len(where) >= len(best):
            best = where
            found = Mount(*(field.decode(errors="replace") for field in (what, options, source)))
    return found


def preallocated_bytes(file: Path, end: int) -> int:
    """Return the disk space that an LMDB file occupies beyond `end`, the offset at which its last page ends.

    A large transaction that was aborted leaves such space behind. LMDB does not report it, but reuses it.
    """
    try:
        found = file.stat()
    except OSError:
        return 0
    return max(0, min(found.st_size, 512 * found.st_blocks) - end)


class DiskUsage(NamedTuple):
    """One measurement of a data directory and its file system, and what follows from it. All in bytes."""

    free: int
    """Free space of the file system, including the reserve."""
    reserve: int
    journal_used: int = 0
    journal_free: int = 0
    """Free pages inside the journal's file."""
    snapshots_used: int = 0
    snapshots_free: int = 0
    saved: int = 0
    """Size of the newest snapshot."""
    unsaved: int = 0
    """Amount by which the next snapshot may be larger."""
    journal_max: int = sys.maxsize
    """Size that the journal should not exceed because of `journal.map_size` and `disk.quota`."""

    @property
    def space(self) -> int:
        """What the journal and the snapshots may take together."""
        files = self.journal_used + self.journal_free + self.snapshots_used + self.snapshots_free
        return self.free + files - self.reserve

    @property
    def used(self) -> int:
        """What counts against `disk.quota`."""
        return self.journal_used + self.snapshots_used

    @property
    def for_deletes(self) -> int:
        """Free bytes that the reserve requires.

        The journal's free pages cannot replace the whole reserve: large records need adjacent ones.
        """
        return max(self.reserve - self.journal_free, self.reserve // 8)

    @property
    def journal_share(self) -> int:
        return max(0, int(self.space * JOURNAL_SHARE))

    @property
    def journal_room(self) -> int:
        """Size that the journal may reach: its share, limited by `journal_max` and by the free space."""
        reachable = self.journal_used + self.journal_free + self.free - self.reserve
        return max(0, min(self.journal_share, self.journal_max, reachable))

    @property
    def owed_to_journal(self) -> int:
        """Free bytes to leave for the journal, whose file needs half of its share under continuous writes."""
        return max(0, self.journal_share // 2 - self.journal_used - self.journal_free)

    @property
    def per_snapshot(self) -> int:
        return int((self.saved + self.unsaved) * FRAGMENTATION)

    @property
    def spare(self) -> int:
        """Bytes left after the journal and two snapshots are accounted for; negative if those do not fit.

        Both snapshots are counted at the expected size of the next snapshot, which is the size of the current
        one plus the unsaved entries. The reason is that the next snapshot will become the current one, and
        there must then still be space to write the one after it.
        """
        snapshots = 2 * self.per_snapshot
        with_file = snapshots + self.journal_used + self.journal_free
        with_share = ceil(snapshots / (1 - JOURNAL_SHARE))
        return self.space - max(with_file, with_share)

    @property
    def spare_at_best(self) -> int:
        """`spare` if the unsaved entries turn out to have added nothing."""
        return self._replace(unsaved=0).spare

    @property
    def growth_max(self) -> int:
        """Bytes of new log entries after which a snapshot must begin for the sake of disk space.

        Until the next snapshot, every logged byte counts as new data, although it may overwrite old data or
        compress well. A snapshot reveals the real size, and lets the node trim the journal. It begins when
        the new entries have used about a third of the spare space or of the journal's share, whichever comes
        first. The other two thirds are for the writes that arrive during the snapshot.
        """
        return max(GROWTH_MIN, min(self.journal_room // 3, self.spare_at_best // 8))

    @property
    def snapshots_max(self) -> int:
        """Number of snapshots that can be kept in addition to the next one."""
        spare = max(0, int(self.spare * (1 - JOURNAL_SHARE)))
        return 1 + spare // max(self.per_snapshot, 1)

    def with_entry(self, size: int) -> DiskUsage:
        """Return the usage after an entry with `size` bytes of new data."""
        reused = min(size, self.journal_free)
        return self._replace(
            free=self.free - (size - reused),
            journal_used=self.journal_used + size,
            journal_free=self.journal_free - reused,
            unsaved=self.unsaved + size,
        )


class DiskSpace:
    """Limits for one data directory. Sizes are in bytes; a quota of 0 means none."""

    def __init__(self, path: Path, quota: int, reserve: int, map_size: int) -> None:
        self._path = path
        self._quota = quota
        self._reserve = reserve
        self._map_size = map_size
        self._uncounted = 0
        """Bytes of snapshots that the file system may not have subtracted from its free space yet."""

    @property
    def reserve(self) -> int:
        """Bytes of this file system that are kept free."""
        space = _space(self._path)
        return min(self._reserve, int(space.f_blocks * space.f_frsize * RESERVE_SHARE))

    @property
    def quota(self) -> int:
        return self._quota

    @property
    def free(self) -> int:
        """Bytes that the file system has left."""
        return free_bytes(self._path)

    @property
    def journal_max(self) -> int:
        """Bytes within which the journal should stay, so that it fills neither its map nor the quota."""
        return min(self._map_size // 2, self._quota // 4 or self._map_size)

    def for_snapshot(self, size: int, reusable: int, is_last: bool, for_journal: int = 0) -> bool:
        """Return whether the disk has space for the next `size` bytes of a snapshot.

        `reusable` is the free space inside the snapshot file. If `size` is larger, the file must grow, and it
        never shrinks again, even if the snapshot fails. So growth must leave the reserve free, plus
        `for_journal` bytes that are set aside for the journal.

        The last write of a snapshot (`is_last`) may use the reserve, because a complete snapshot lets the
        node trim the journal. That write must only leave 1 MiB (`FULL_BYTES`) free for the trimming.
        """
        self._uncounted += size
        # The other half is for the journal's writes, which may be uncounted too.
        if self._uncounted > (self.free - self.reserve - for_journal) // 2:
            update_free_bytes(self._path)
            self._uncounted = size
        left = self.free - size
        if (size <= reusable or is_last) and left >= FULL_BYTES:
            return True
        # Stop a little early: the file may yet grow for a write that does not find adjacent free pages.
        reserve = self.reserve
        return left >= reserve + for_journal + min(3 * size, reserve // 4)

    def for_entry(self, size: int, usage: DiskUsage, *, refusing: bool) -> str | None:
        """Return the reason why there is no space for a large log entry of `size` bytes, or None if there is.

        Call this before the entry is logged. A journal write that finds the disk full waits for space, and
        blocks all later writes.

        An entry normally needs space twice: in the journal now, and in the next snapshot. While the node is
        `refusing` new data, it logs only commands that add nothing, such as DEL, so only the journal counts.
        """
        if usage.journal_used + size > self._map_size * MAP_SHARE_MAX:
            return (
                f"the journal's map size of {_mib(self._map_size)} (journal.map_size) does not allow "
                f"{_mib(size)} more"
            )
        missing = size - max(usage.free - usage.reserve // 2, usage.journal_free // 2 - usage.reserve)
        if not refusing:
            missing = max(missing, -usage.with_entry(size).spare - OVERDRAFT)
        if missing <= 0:
            return None
        return f"the disk has too little free space for a write of {_mib(size)}: {_missing(missing)}"

    def for_followers(self, usage: DiskUsage) -> bool:
        """Return whether there is enough disk space to keep old log entries for followers that lag behind.

        The result is False if keeping them could force the node to reject writes of clients.
        """
        on_disk = max(usage.journal_share, min(usage.space // 3, usage.spare))
        return usage.journal_used <= min(on_disk, self.journal_max)

    def unsaved_max(self, usage: DiskUsage) -> int:
        """Return the total bytes of unsaved entries at which the node would start to reject new data."""
        per_byte = 2 * FRAGMENTATION
        snapshots = 2 * usage.per_snapshot
        beside_journal = usage.space - snapshots - usage.journal_used
        further = min(
            (usage.space * (1 - JOURNAL_SHARE) - snapshots) / per_byte,
            (beside_journal - usage.journal_free) / per_byte,
            beside_journal / (per_byte + 1),
            self._map_size * MAP_SHARE - usage.journal_used,
        )
        if self._quota:
            further = min(further, self._quota - usage.journal_used - usage.snapshots_used)
        return usage.unsaved + int(further)

    def for_history(self, usage: DiskUsage, older_bytes: int) -> bool:
        """Return whether there is space to keep the whole journal, plus `older_bytes` of an older snapshot.

        A node keeps an older snapshot and the later entries so that a FLUSHALL can be undone, and deletes
        them when this method returns False. Deleting takes time, and must be finished before a lack of space
        makes the node reject writes. So the check leaves a margin: it assumes that the journal is
        `usage.growth_max` bytes larger than it is. That is the most that is logged before the next snapshot
        begins.
        """
        ahead = usage.with_entry(usage.growth_max)
        used = ahead.journal_used + ahead.snapshots_used + ahead.per_snapshot
        return (
            ahead.journal_used <= ahead.journal_room
            and older_bytes * FRAGMENTATION <= max(ahead.spare, 0) * (1 - JOURNAL_SHARE)
            and not 0 < self._quota < used * AGAIN
        )

    def is_map_full(self, usage: DiskUsage) -> bool:
        return usage.journal_used >= self._map_size * MAP_SHARE

    def shortage(self, usage: DiskUsage, *, refusing: bool) -> str | None:
        """Return the reason why the node must reject commands that add data, or None if it need not.

        `refusing` says that the node rejects them already. It then needs some extra space (`AGAIN`) to accept
        them again, so that it does not switch back and forth. The text says how much space to free, including
        that extra.
        """
        used = usage.used
        if self._quota and used >= (self._quota / AGAIN if refusing else self._quota):
            return (
                f"the quota of {_mib(self._quota)} (disk.quota) is used up: "
                f"{_missing(used * AGAIN - self._quota)}"
            )
        if self.is_map_full(usage):
            return (
                f"the journal has nearly reached its map size of {_mib(self._map_size)} (journal.map_size, "
                "the size limit of the Raft log on disk)"
            )
        missing = max(usage.for_deletes - usage.free, -usage.spare)
        margin = usage.reserve * (AGAIN - 1)
        if missing <= (-margin if refusing else 0):
            return None
        state = "full" if usage.free < FULL_BYTES else "nearly full"
        text = f"the disk is {state}: {_missing(missing + margin)} for the next snapshot and the reserve"
        if usage.journal_free > 2 * usage.journal_share + missing:  # deleting keys may not be enough
            text += (
                f", while the journal has {_mib(usage.journal_free)} of unused space that only `ironkv "
                "compact` frees"
            )
        elif usage.snapshots_free > 2 * usage.per_snapshot + missing + margin:
            text += (
                f", while the snapshots have {_mib(usage.snapshots_free)} of unused space that only `ironkv "
                "compact` frees"
            )
        return text


def _missing(size: float) -> str:
    return f"{max(1, ceil(size / (1 << 20))):,} MiB missing"


def _mib(size: int) -> str:
    return f"{size / (1 << 20):,.1f} MiB"
