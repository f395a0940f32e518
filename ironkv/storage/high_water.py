"""Detects a journal (the Raft log on disk) that was truncated, or replaced by an older copy.

An older copy of the journal is consistent in itself, so only a second file can reveal that writes are
missing. That file, the *high-water mark*, has the sequence number of the journal's last write. The mark is
updated after each write is durable and before it is acknowledged, so an intact journal is never behind its
mark.

The mark is never fsynced. It is exact after a crash of the process, but after a power cut it may be about 30
s old, which is Linux's write-back delay. A missing or corrupt mark is ignored, and the next write replaces
it.
"""

import os
from pathlib import Path

from ironkv.errors import FatalError
from ironkv.storage import codec


class HighWaterMark:
    """The file next to the directory of a journal."""

    def __init__(self, journal: Path) -> None:
        self.path = journal.with_name(journal.name + ".mark")
        self._fd = -1

    def read(self) -> tuple[int, int] | None:
        """Return the journal's id and the number of a write that was durable, or None."""
        try:
            with self.path.open("rb") as file:
                return codec.decode_wal(file.read(codec.WAL_BYTES))
        except OSError, FatalError:
            return None

    def write(self, identity: int, number: int) -> None:
        """Record that write `number` of the journal `identity` is durable."""
        try:
            if self._fd < 0:
                self._fd = os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o600)
            os.pwrite(self._fd, codec.encode_wal(identity, number), 0)
        # For example a full disk. The journal's write is durable anyway, and an older mark is still a valid
        # lower bound.
        except OSError:
            pass

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
