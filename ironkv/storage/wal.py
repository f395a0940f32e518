"""The write-ahead log, a file that makes a small write to the journal durable with one system call.

The journal is the Raft log on disk, and is stored in LMDB. An LMDB commit writes four pages and fsyncs twice,
whereas a *record* in this file takes one synchronous write to preallocated pages. From time to time, the
journal moves all records to LMDB in one transaction. That is a *checkpoint*, after which this file is
overwritten from its beginning. Records and checkpoints are numbered in one sequence.

`storage.wal_format` describes the format, in which each record is stored twice and each page begins with a
*stamp* that identifies the journal.
"""

import errno
import logging
import os
from contextlib import suppress
from pathlib import Path
from random import uniform
from typing import Final

from ironkv.storage.async_write import AsyncWriter
from ironkv.storage.disk_space import free_bytes, is_full
from ironkv.storage.flush import flush, flush_drive, sync_directory
from ironkv.storage.page_cache import drop_cached_pages
from ironkv.storage.wal_format import (
    BLOCK_MAX,
    PAGE,
    PAYLOAD_MAX,
    START,
    Pages,
    WalContents,
    copy_bytes,
)

log = logging.getLogger(__name__)

FIRST_BYTES: Final = 1 << 20
"""Size of a new file."""
LAST_BYTES: Final = 16 << 20
"""Size to which the file grows while it is used."""


class WriteAheadLog:
    """Numbered records of one journal. One thread at a time may use it. All methods may raise OSError."""

    def __init__(self, path: Path, identity: int, checkpoint: int) -> None:
        """Set up the log without opening its file. `identity` and `checkpoint` come from LMDB."""
        self.path = path
        self.identity = identity
        self.number = checkpoint
        """Number of the newest record or checkpoint."""
        self.size = 0
        """Bytes of the file that are in use; 0 while it cannot take records."""
        self._checkpoint = checkpoint
        self._pages = Pages(identity)
        self._at = START
        """Offset of the next block."""
        self._end = 0
        """Offset up to which blocks are written before the next checkpoint."""
        self._fd = -1

    def recover(self, *, readonly: bool) -> WalContents:
        """Read the records that were written after the last checkpoint, and prepare to append after them.

        If the result reports damage, the file is left unchanged, and accepts no records until `create` is
        called.
        """
        try:
            data = self._read()
        except FileNotFoundError:
            return WalContents(damage="is missing")
        found = self._pages.read(data, self._checkpoint)
        self.number += len(found.payloads)
        if found.damage is None:
            self.size = found.size
            if not readonly:
                try:
                    self._write_again(data, found.payloads)
                except OSError:
                    # A copy-on-write file system needs free space even to overwrite a page. The node may
                    # start without the rewrite, which the first checkpoint makes unnecessary anyway.
                    if not is_full(self.path) or self._durable_payloads() != found.payloads:
                        raise
        return found

    def _write_again(self, data: bytes, payloads: list[bytes]) -> None:
        """Rewrite the recovered records, and any free page whose stamp is damaged.

        This repairs a record of which only one copy is intact. It also makes the records durable: after a
        failed write of the previous process, they may have been only in the page cache.
        """
        numbered = enumerate(payloads, self._checkpoint + 1)
        blocks = b"".join([self._pages.block(number, payload) for number, payload in numbered])
        self._at = START + len(blocks)
        if blocks:
            self._write(blocks, START)
        for at in self._pages.unstamped(data, self._at, self.size):
            self._write(self._pages.free, at)

    def _durable_payloads(self) -> list[bytes]:
        """Return the records that the disk itself has, without those that are only in the page cache."""
        with self.path.open("rb") as file:
            flush(file.fileno())
        drop_cached_pages(self.path.parent)
        return self._pages.read(self._read(), self._checkpoint).payloads

    def is_intact(self, begin: int, length: int) -> bool:
        """Return whether the pages in `length` bytes from offset `begin` on are undamaged."""
        try:
            data = self._read(begin, length + BLOCK_MAX // 2)  # a record may begin on the last page
        except FileNotFoundError:
            return True  # `Journal.has_lost_wal` reports that
        return self._pages.are_intact(data, min(length, self.size - begin), self._at - begin)

    def clear(self) -> None:
        """Write all free pages again."""
        self._write(self._pages.free * ((self.size - self._at) // PAGE), self._at)

    def create(self) -> None:
        """Write an empty file. LMDB must not depend on the old one."""
        self.path.touch(0o600)
        sync_directory(self.path.parent)
        self._grow(FIRST_BYTES)

    def _grow(self, size: int) -> None:
        """Write free pages up to `size`, so that no later write has to allocate blocks."""
        self._write(self._pages.free * ((size - self.size) // PAGE), self.size)
        self.size = size

    def begin_checkpoint(self) -> int:
        """Prepare a checkpoint, and return its number. Commit that to LMDB, then call `end_checkpoint`."""
        if self.size:
            is_busy = self._at > self._end // 2 > 0
            if is_busy and self.size < LAST_BYTES and free_bytes(self.path) > 16 * LAST_BYTES:
                with suppress(OSError):  # such as a quota: the file keeps its size
                    self._grow(min(4 * self.size, LAST_BYTES))
            self._write(self._pages.header(self.number + 1, self._checkpoint, self.size), 0)
        self._end = 0  # a record would take the number of the checkpoint
        return self.number + 1

    def end_checkpoint(self) -> None:
        """Start again from the beginning of the file, now that LMDB contains all records."""
        self._checkpoint = self.number = self.number + 1
        self._at = START
        # Choose the point of the next checkpoint at random, always leaving space for the largest block. With
        # a fixed point, all nodes would move their records to LMDB at the same moment, and no majority could
        # acknowledge writes in that time.
        self._end = int(self.size * uniform(0.6, 1))

    def has_space(self, length: int) -> bool:
        """Return whether a payload of `length` bytes fits before the next checkpoint."""
        return length <= PAYLOAD_MAX and self._at + 2 * copy_bytes(length) <= self._end

    def append(self, payload: bytes | bytearray) -> None:
        """Write a record, durable on return. After an OSError, the next write must go to LMDB."""
        # The number grows also if the write fails: one copy may be on disk, and must not count later.
        self.number += 1
        block = self._pages.block(self.number, payload)
        self._write(block, self._at)
        self._at += len(block)

    def async_writer(self) -> AsyncWriter | None:
        """Open the file for asynchronous writes, and return the writer, or None if the file has no free page.

        Raises OSError if the file system does not support such writes. Some file systems report that only at
        the first write, so this makes a test write to a free page.
        """
        if self._at >= self.size:
            return None
        writer = AsyncWriter(self.path, BLOCK_MAX)
        try:
            writer.buffer[:PAGE] = self._pages.free
            writer.start(PAGE, self._at)
            writer.end()
        except OSError:
            writer.close()
            raise
        return writer

    def start(self, payload: bytes | bytearray, writer: AsyncWriter) -> int:
        """Start to write a record, as `append` does, and return its size on disk."""
        self.number += 1
        record = self._pages.record(self.number, payload)
        size = copy_bytes(len(payload))
        writer.buffer[: len(record)] = writer.buffer[size : size + len(record)] = record
        writer.start(2 * size, self._at)
        self._at += 2 * size
        return 2 * size

    def _read(self, begin: int = 0, length: int | None = None) -> bytes:
        """Return a range of the file that begins at a page, by default all of it. Raises OSError."""
        with self.path.open("rb", buffering=0) as file:
            size = os.fstat(file.fileno()).st_size
            end = size if length is None else min(begin + length, size)
            return self._read_pages(file.fileno(), begin, max(end - begin, 0))

    def _read_pages(self, fd: int, begin: int, length: int) -> bytes:
        """Read pages, with zeros for those that the disk cannot read. Each record has a second copy."""
        try:
            data = os.pread(fd, length, begin)
            if len(data) == length:  # a read may also end silently before an unreadable page
                return data
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        if length <= PAGE:
            log.error("%s cannot be read at byte %d. Check the disk", self.path, begin)
            return bytes(length)
        sizes = {at: min(PAGE, length - at) for at in range(0, length, PAGE)}
        return b"".join(self._read_pages(fd, begin + at, size) for at, size in sizes.items())

    def _write(self, data: bytes, at: int) -> None:
        if self._fd < 0:
            self._fd = os.open(self.path, os.O_RDWR | os.O_DSYNC)
        written = os.pwrite(self._fd, data, at)
        if written != len(data):
            raise OSError(f"{self.path}: only {written} of {len(data)} bytes were written")
        flush_drive(self.path)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
