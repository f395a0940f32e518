"""Pages of an LMDB file: reads a damaged file without LMDB, for a salvage and for the daily check.

A disk mostly loses whole blocks. LMDB cannot get past a lost page, and may crash the process there, although
all other pages are intact. This reader walks the same B-trees with plain reads, and skips such a page.

    page      = number u64 | u16 | flags u16 | end of offsets u16 | u16 | offset of each node u16 …
    meta page = header | magic u32 | version u32 | 16 bytes | two trees | last page u64 | transaction u64
    tree      = page size u32 | 28 bytes | number of records u64 | root page u64
    node      = size of value u32 | flags u16 | size of key u16 | key | value

The second tree of the newer meta page maps the name of each table to its tree. In a branch page, a node has
the number of a child page in place of the value's size. A large value has pages of its own, and its node has
the number of the first. Source: mdb.c of LMDB 0.9, for 64-bit little-endian machines.

IronKV creates files only with LMDB 0.9 (`LIB_VERSION`). But version 1.0.0rc2 left that choice to the variable
LMDB_DEFAULT_LIB_VERSION, so a file may have the format of LMDB 1.0. There, a transaction u64 follows the
page's number, offsets count from the end of the header, a key is padded to an even size, and the name of a
table ends with a zero byte.

The caller must verify each record, because pages have no checksums.
"""

import errno
import os
import struct
from bisect import bisect_right
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import lmdb

from ironkv.errors import FatalError
from ironkv.storage.lmdb_env import LIB_VERSION

GAP: Final = (b"", b"")
"""Stand-in for an unknown number of lost records. No real key is empty."""
PAGE_SIZES: Final = (4096, 8192, 16384, 32768, 65536)
SLICE_BYTES: Final = 1 << 20
"""Bytes after which `check_pages` yields."""


class _PageFormat(NamedTuple):
    header: Struct
    origin: int
    """Position in a page from which its offsets count."""
    key_alignment: int


_LAYOUTS: Final = (_PageFormat(Struct("<Q2xHH2x"), 0, 1), _PageFormat(Struct("<Q10xHH2x"), 24, 2))
"""Layouts of LMDB 0.9 and 1.0."""
_META: Final = Struct("<I20xI44x48s8xQ")
_TREE: Final = Struct("<32xQQ")
_NODE: Final = Struct("<IHH")
MAGIC: Final = 0xBEEFC0DE
_NO_PAGE: Final = (1 << 64) - 1
_BRANCH: Final = 1
_LEAF: Final = 2
_LARGE: Final = 1
"""Flag of a node whose value has pages of its own."""


def read_table(file: Path, name: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the (key, value) pairs of a table in stored order, and `GAP` wherever records are unreadable.

    Raises FatalError if the table cannot be found.
    """
    with file.open("rb", buffering=0) as opened:
        reader = _TreeReader(opened.fileno())
        trees = dict(reader.records(reader.tables)) if reader.tables else {}
        tree = trees.get(name) or trees.get(name + b"\0", b"")
        if len(tree) != _TREE.size:
            raise FatalError(
                f"{file} has lost the list of its tables, so nothing can be read from it. Use the data "
                "directory of another node, or restore a backup"
            )
        yield from reader.records(tree)


def copy_readable(file: Path, tables: tuple[bytes, ...], into: Path) -> None:
    """Copy the readable records of `tables` from a corrupt LMDB file to a new database at `into`.

    The copy is not fsynced. Raises FatalError if a table cannot be found, and lmdb.Error if the copy cannot
    be written.
    """
    map_size = 4 * file.stat().st_size + (1 << 20)
    with lmdb.open(
        bytes(into), map_size=map_size, max_dbs=len(tables), sync=False, lock=False, lib_version=LIB_VERSION
    ) as copy:
        for name in tables:
            with copy.begin(write=True, db=copy.open_db(name)) as txn:
                for key, record in read_table(file, name):
                    if 0 < len(key) <= copy.max_key_size():
                        txn.put(key, record)


class LostPage(Exception):
    """LMDB could crash the process if it read the whole file."""


def check_pages(file: Path) -> Iterator[None]:
    """Read all pages of a file's tables, as a generator. Raises LostPage and OSError.

    The caller may write between two steps, but not during a step. Each step therefore begins at the root, and
    continues after the last key that was read.
    """
    table = after = b""
    with file.open("rb", buffering=0) as opened:
        while True:
            reader = _PageChecker(opened.fileno())
            for table, after in reader.keys_after(table, after):  # noqa: B020, B007
                if reader.read_bytes >= SLICE_BYTES:
                    break
            else:
                return
            yield


class _TreeReader:
    """Reader of the newest transaction whose meta page is left."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._file_size = os.fstat(fd).st_size
        self._visited: set[int] = set()
        """Pages that were read. A damaged page number may form a cycle."""
        self._page_size = 0
        self._layout = _LAYOUTS[0]
        self.tables = b""
        """Tree of the tables' names; empty if both meta pages are lost."""
        newest = -1
        # The place of the second meta page depends on the page size.
        for layout, at in product(_LAYOUTS, (0, *PAGE_SIZES)):
            meta = self._read(at + layout.header.size, _META.size) or bytes(_META.size)
            magic, page_size, tables, transaction = _META.unpack(meta)
            if magic == MAGIC and page_size in PAGE_SIZES and at in (0, page_size) and transaction > newest:
                newest = transaction
                self._page_size = page_size
                self._layout = layout
                self.tables = tables

    def records(self, tree: bytes) -> Iterator[tuple[bytes, bytes]]:
        missing, root = _TREE.unpack(tree)
        has_gap = False
        for record in self._below(root) if root != _NO_PAGE else ():
            missing -= 1
            has_gap = has_gap or record == GAP
            yield record
        if missing > 0 and not has_gap:
            yield GAP  # a page has too few nodes, and it may be the last one

    def _below(self, number: int, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yield the records of a page and of its children, or only those with keys above `after`."""
        page = self._read(number * self._page_size, self._page_size) or bytes(self._page_size)
        header, origin, _ = self._layout
        own_number, kind, end = header.unpack_from(page)
        end += origin
        is_valid = own_number == number and kind in (_BRANCH, _LEAF) and header.size < end <= len(page)
        if not is_valid or number in self._visited:
            yield GAP
            return
        self._visited.add(number)
        offsets = struct.unpack_from(f"<{(end - header.size) // 2}H", page, header.size)
        nodes = [origin + offset for offset in offsets]
        if after:
            keyless = int(kind == _BRANCH)  # the first node of a branch stands for all lower keys
            nodes = nodes[bisect_right(nodes, after, keyless, key=lambda at: _key_at(page, at)) - keyless :]
        for at in nodes:
            if not end <= at <= len(page) - _NODE.size:
                yield GAP
            elif kind == _BRANCH:
                yield from self._below(_NODE.unpack_from(page, at)[0], after)
            else:
                yield self._record(page, at)

    def _record(self, page: bytes, node_at: int) -> tuple[bytes, bytes]:
        size, flags, key_size = _NODE.unpack_from(page, node_at)
        key_at = node_at + _NODE.size
        key = page[key_at : key_at + key_size]
        value_at = key_at + key_size + key_size % self._layout.key_alignment
        if not flags & _LARGE:
            return key, page[value_at : value_at + size]
        first_page = int.from_bytes(page[value_at : value_at + 8], "little")
        return key, self._large_value(first_page * self._page_size + self._layout.header.size, size)

    def _large_value(self, at: int, size: int) -> bytes:
        return self._read(at, size)

    def _read(self, at: int, size: int) -> bytes:
        """Return a range of the file, or nothing if it is beyond the end or the disk cannot read it."""
        if at + size > self._file_size:
            return b""
        try:
            data = os.pread(self._fd, size, at)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return b""
        return data if len(data) == size else b""


class _PageChecker(_TreeReader):
    """Reader that keeps no value, and raises LostPage where a salvage would skip records."""

    read_bytes = 0

    def keys_after(self, table: bytes, after: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield each (table, key) that follows this one."""
        if not self._file_size:
            return
        if not self.tables:
            raise LostPage
        for name, tree in self.records(self.tables):
            if len(tree) != _TREE.size:
                raise LostPage
            root = _TREE.unpack(tree)[1]
            if name >= table and root != _NO_PAGE:
                for key, _ in self._below(root, after if name == table else b""):
                    if not key:
                        raise LostPage
                    yield name, key

    def _large_value(self, at: int, size: int) -> bytes:
        for begin in range(0, size, SLICE_BYTES):
            if not self._read(at + begin, min(SLICE_BYTES, size - begin)):
                raise LostPage
        return b""

    def _read(self, at: int, size: int) -> bytes:
        self.read_bytes += size
        return super()._read(at, size)


def _key_at(page: bytes, node_at: int) -> bytes:
    key_at = node_at + _NODE.size
    return page[key_at : key_at + int.from_bytes(page[key_at - 2 : key_at], "little")]
