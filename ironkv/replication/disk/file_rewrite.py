"""Wins back the disk space that Btrfs keeps for overwritten parts of the snapshot file.

Btrfs puts each write into a new extent, and frees an old extent only when all of it has been overwritten.
LMDB reuses scattered pages, so a file of 35 MB can come to occupy 46 MB. Deleting keys does not change that,
and the snapshot that should free their pages finds no space. So a node that is down to its reserve writes the
file's content again, from front to back, which frees all old extents. The content does not change, and Btrfs
overwrites nothing in place, so a crash does no harm. Parts that a volume snapshot shares are left alone,
because their old extents would stay, and the rewrite would only use up the reserve.
"""

from __future__ import annotations

import fcntl
import logging
import os
import struct
from collections.abc import Iterator
from typing import Final

from ironkv.replication.disk.disk_monitor import DiskMonitor
from ironkv.storage.disk_space import AGAIN, update_free_bytes
from ironkv.storage.snapshots.store import SnapshotStore
from ironkv.storage.snapshots.writer import SnapshotWriter

log = logging.getLogger(__name__)

STEP_BYTES: Final = 512 << 10
"""Bytes that one task of the disk thread rewrites."""
FS_IOC_FIEMAP: Final = 0xC020660B
"""The ioctl that lists the extents of a file (linux/fiemap.h)."""
FIEMAP: Final = struct.Struct("=QQ8xI4x")
"""Its request: the offset, the length, and the number of extents for which the reply has room."""
FIEMAP_EXTENT: Final = struct.Struct("=40xI12x")
"""The flags of an extent in the reply."""
FIEMAP_EXTENT_SHARED: Final = 0x2000


class FileRewrite:
    """Rewrites the file in the thread that writes snapshots, so that no page changes during a step."""

    def __init__(self, writer: SnapshotWriter, disk: DiskMonitor, snapshots: SnapshotStore) -> None:
        self._writer = writer
        self._disk = disk
        self._snapshots = snapshots
        self._is_running = False
        self._stored_bytes = -1
        """Value of `SnapshotSpace.stored_bytes` when the last rewrite began."""

    def run_periodic(self) -> None:
        """Begin a rewrite if the disk is short of space, and the file has changed since the last rewrite."""
        usage = self._disk.usage
        sizes = self._snapshots.space
        is_short = usage.free < AGAIN * usage.reserve or sizes.refused_bytes > 0
        has_changed = sizes.stored_bytes != self._stored_bytes
        if self._disk.space.is_btrfs and is_short and has_changed and not self._is_running:
            self._stored_bytes = sizes.stored_bytes
            self._is_running = True
            self._writer.run_steps(self._steps(), self._ended)

    def _steps(self) -> Iterator[None]:
        space = self._disk.space
        with (self._snapshots.path / "data.mdb").open("r+b", buffering=0) as file:
            while space.free > space.reserve // 4 and (data := file.read(STEP_BYTES)):
                offset = file.tell() - len(data)
                if not _is_shared(file.fileno(), offset):
                    os.pwrite(file.fileno(), data, offset)
                    update_free_bytes(self._snapshots.path)
                yield

    def _ended(self, error: BaseException | None) -> None:
        self._is_running = False
        if error is not None:
            log.warning("could not rewrite %s to free disk space: %s", self._snapshots.path, error)


def _is_shared(file: int, offset: int) -> bool:
    """Return whether the step at `offset` has an extent that another file uses too. Raises OSError."""
    count = STEP_BYTES // 4096  # an extent has at least one block
    buffer = bytearray(FIEMAP.pack(offset, STEP_BYTES, count) + bytes(count * FIEMAP_EXTENT.size))
    fcntl.ioctl(file, FS_IOC_FIEMAP, buffer)
    return any(flags & FIEMAP_EXTENT_SHARED for (flags,) in FIEMAP_EXTENT.iter_unpack(buffer[FIEMAP.size :]))
