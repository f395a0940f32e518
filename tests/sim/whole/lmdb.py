"""LMDB in memory, on a disk that may fail: the part of py-lmdb that journal and snapshots use.

This module assumes LMDB's promises: a commit is all or nothing, and durable when it returns. With
`sync=False`, `metasync=False` or `writemap=True`, a power cut undoes the newest commits. Tests with real
files check that the real LMDB keeps its promises under kill -9 (tests/storage).
"""

import os
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from errno import EIO
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgpack

from ironkv.storage import codec, wal
from ironkv.storage.wal_format import PAGE, START, copy_bytes

WAL_BYTES = 64 * PAGE
"""Size of the write-ahead log's file."""

FREE_BYTES = 1 << 34


class Error(Exception):
    pass


class MapFullError(Error):
    pass


class PanicError(Error):
    pass


class CorruptedError(Error):
    pass


class PowerCut(BaseException):
    """Power failure in the middle of a commit."""


class Table:
    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.values: dict[bytes, bytes] = {}
        self.changes = 0

    def put(self, key: bytes, value: bytes | None) -> bytes | None:
        """Set the value of a key, or remove the key (None). Return the previous value."""
        before = self.values.get(key)
        self.changes += 1
        if value is None:
            if before is not None:
                del self.values[key]
                del self.keys[bisect_left(self.keys, key)]
        else:
            if before is None:
                if not self.keys or key > self.keys[-1]:
                    self.keys.append(key)
                else:
                    insort(self.keys, key)
            self.values[key] = value
        return before


class Disk:
    """The stored data of a machine, and the faults of its disk."""

    def __init__(self) -> None:
        self.environments: dict[str, dict[bytes, Table]] = {}
        self.unsynced: list[list[tuple[Table, bytes, bytes | None]]] = []
        """Previous values for each commit that is not durable."""
        self.cut_in = 0
        """Number of commits until the power fails; 0 if it does not."""
        self.cut_lands = False
        """Whether the commit during the power failure is complete on the disk.

        Otherwise it is not there at all.
        """
        self.fail = False
        """Whether the next commit reports an error."""
        self.fail_lands = False
        self.failed = 0
        self.full = False
        self.free_bytes = FREE_BYTES
        """Space that the file system reports while it is not `full`."""
        self.damaged = 0
        self.wal: list[tuple[int, int, bytes]] = []
        """Write-ahead log of the journal: (id, number, payload) by position."""
        self.wal_file = bytearray()
        """The same as the node reads it. Damage changes only this."""
        self.earlier_wal_file = b""
        """The file as it was before the last checkpoint."""
        self.mark: tuple[int, int] | None = None
        """The journal's high-water mark."""
        self._whole: list[tuple[Table, bytes, bytes | None]] = []
        self._merged: dict[bytes, tuple[object, Table]] = {}
        """Results of `journal` since the last change of `wal`, each with the version of LMDB's tables."""

    def make_room(self) -> None:
        self.free_bytes = FREE_BYTES

    def append(self, at: int, record: tuple[int, int, bytes]) -> None:
        """Write a record to the write-ahead log, whose space is allocated. Raises OSError, PowerCut."""
        fails = self.fail
        self.fail = False
        self.failed += fails
        lands = self.fail_lands if fails else True
        cut = self.cut_in == 1
        self.cut_in = max(0, self.cut_in - 1)
        if lands and (self.cut_lands or not cut):
            self.wal[at : at + 1] = [record]
            self._merged.clear()
        if cut:
            raise PowerCut
        if fails:
            raise OSError(EIO, "Input/output error")

    def commit(self, undo: list[tuple[Table, bytes, bytes | None]], synced: bool) -> None:
        if self.full:
            take_back(undo)
            raise Error("mdb_txn_commit: Input/output error")
        if self.fail:
            self.fail = False
            self.failed += 1
            if self.fail_lands:
                # The data is written, but not the meta page. Afterwards LMDB refuses every operation.
                raise PanicError("mdb_txn_commit: MDB_PANIC: Update of meta page failed")
            take_back(undo)
            raise Error("mdb_txn_commit: Input/output error")
        if self.cut_in:
            self.cut_in -= 1
            if not self.cut_in:
                if not self.cut_lands:
                    take_back(undo)
                raise PowerCut
        if not synced:
            self.unsynced.append(undo)

    def crash(self) -> None:
        """Undo all commits that are not synced."""
        for undo in reversed(self.unsynced):
            take_back(undo)
        self.unsynced.clear()
        self.cut_in = 0
        self.fail = False

    def table(self, environment: str, name: bytes) -> Table:
        """Return a table of LMDB."""
        return self.environments.get(environment, {}).get(name) or Table()

    def journal(self, name: bytes) -> Table:
        """Return a table of the journal as recovery would see it, with the records of the write-ahead log."""
        stored = self.table("journal", name)
        node = self.table("journal", b"node")
        version = (stored, stored.changes, node, node.changes)
        known = self._merged.get(name)
        if known is None or known[0] != version:
            known = self._merged[name] = version, self._merge(name, stored)
        return known[1]

    def _merge(self, name: bytes, stored: Table) -> Table:
        payloads = [*map(_parsed, self._unmoved())]
        if not payloads:
            return stored
        merged = Table()
        merged.keys = [*stored.keys]
        merged.values = dict(stored.values)
        for hard, records in payloads:
            if name == b"entries":
                for key, record in records:
                    merged.put(key, record)
            elif hard:
                merged.put(b"hard", hard)
        return merged

    def _unmoved(self) -> Iterator[bytes]:
        """Yield the payloads that LMDB does not contain."""
        mark = self.table("journal", b"node").values.get(b"wal")
        identity, number = codec.decode_wal(mark) if mark is not None else (-1, 0)
        for record in self.wal:
            number += 1
            if record[:2] != (identity, number):
                return
            yield bytes(record[2])

    def damage(self, chance: Any, table: Table) -> bool:
        """Flip a bit of a random record, or lose its end, as after a torn write or bit rot."""
        if not table.keys:
            return False
        self.damage_record(chance, table, chance.choice(table.keys))
        return True

    def damage_record(self, chance: Any, table: Table, key: bytes) -> bytes:
        """Damage one record, and return it."""
        value = bytearray(table.values[key])
        self._whole.append((table, key, table.values[key]))
        if chance.random() < 0.3 and len(value) > 1:
            keep = chance.randrange(1, len(value))
            value[keep:] = bytes(len(value) - keep) if chance.random() < 0.5 else b""
            if value == table.values[key]:
                value[-1] ^= 1
        else:
            value[chance.randrange(len(value))] ^= 1 << chance.randrange(8)
        table.put(key, bytes(value))
        self.damaged += 1
        return bytes(value)

    def forget_damage(self) -> None:
        """Count the disk as sound, because the node has removed the damaged record."""
        self.damaged = 0
        self._whole.clear()

    def damage_wal(self, chance: Any) -> bool:
        """Take records from the write-ahead log that only this file has. Return False if it has none."""
        sizes = [2 * copy_bytes(len(payload)) for payload in self._unmoved()]
        if not sizes:
            return False
        begin = START + sum(sizes[: chance.randrange(len(sizes))])
        end = START + sum(sizes)
        file = self.wal_file
        how = chance.choice(("cut", "zeros", "noise", "earlier"))
        earlier = self.earlier_wal_file
        first = slice(START, START + sizes[0])
        if how == "earlier" and (earlier[:START] == file[:START] or earlier[first] == file[first]):
            how = "zeros"  # after a failed commit it has the same checkpoint, and would undo writes exactly
        match how:
            case "cut":
                del file[chance.choice((0, begin)) :]
            case "zeros":
                file[begin:end] = bytes(end - begin)
            case "noise":
                file[begin:end] = chance.randbytes(end - begin)
            case _:
                file[:] = self.earlier_wal_file
        if chance.random() < 0.7:
            self.mark = None  # it is not flushed, so the log must reveal the damage by itself
        self.damaged += 1
        return True

    def as_it_was(self) -> Disk:
        """Return the disk without its damage: the data that the node had before the loss."""
        take_back(self._whole)
        return self


@lru_cache(maxsize=4096)
def _parsed(payload: bytes) -> tuple[bytes, list[tuple[bytes, bytes]]]:
    """Parse a record of the write-ahead log -> (term and vote, entries by key). The checks ask often."""
    hard, first, records = msgpack.unpackb(payload)
    return hard, [(codec.key_of(index), record) for index, record in enumerate(records, first)]


def take_back(undo: list[tuple[Table, bytes, bytes | None]]) -> None:
    for table, key, before in reversed(undo):
        table.put(key, before)


class Lmdb:
    """Replacement for the module `lmdb`."""

    Error = Error
    MapFullError = MapFullError
    PanicError = PanicError
    CorruptedError = CorruptedError
    Transaction = object

    def __init__(self, disk_of: Callable[[Path], Disk]) -> None:
        self._disk_of = disk_of

    def write_ahead_log(self, path: Path, identity: int, checkpoint: int) -> WriteAheadLog:
        return WriteAheadLog(self._disk_of(path.parent), path, identity, checkpoint)

    def high_water_mark(self, journal: Path) -> HighWaterMark:
        return HighWaterMark(self._disk_of(journal), journal)

    def open(self, path: bytes, **options: Any) -> Environment:
        where = Path(os.fsdecode(path))
        if (where / "data.mdb").is_symlink():  # the directory with the lock file in memory
            where = (where / "data.mdb").readlink().parent
        where.mkdir(parents=True, exist_ok=True)
        (where / "data.mdb").touch()
        synced = options.get("sync", True) and options.get("metasync", True) and not options.get("writemap")
        disk = self._disk_of(where)
        name = where.name.removesuffix(".new")  # a new environment is renamed when it is complete
        return Environment(disk, disk.environments.setdefault(name, {}), options["map_size"], bool(synced))


class WriteAheadLog(wal.WriteAheadLog):
    """The real write-ahead log on a file in memory. It is short, so that records move to LMDB often."""

    PLACES = 12

    def __init__(self, disk: Disk, path: Path, identity: int, checkpoint: int) -> None:
        super().__init__(path, identity, checkpoint)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()  # a node refuses new data if its files are missing
        self._disk = disk

    def create(self) -> None:
        self._grow(WAL_BYTES)

    def begin_checkpoint(self) -> int:
        self._disk.earlier_wal_file = bytes(self._disk.wal_file)
        self._end = 0  # so that the file does not grow
        return super().begin_checkpoint()

    def end_checkpoint(self) -> None:
        super().end_checkpoint()
        self._end = self.size

    def has_space(self, length: int) -> bool:
        is_first = self._at == START  # it always fits, as in the real file
        return is_first or (super().has_space(length) and self.number - self._checkpoint < self.PLACES)

    def append(self, payload: bytes) -> None:
        place = self.number - self._checkpoint
        record = (self.identity, self.number + 1, payload)
        try:
            self._disk.append(place, record)
        finally:
            if self._disk.wal[place : place + 1] == [record]:
                super().append(payload)

    def _read(self, begin: int = 0, length: int | None = None) -> bytes:
        return bytes(self._disk.wal_file[begin:][:length])

    def _write(self, data: bytes, at: int) -> None:
        self._disk.wal_file[at : at + len(data)] = data


class HighWaterMark:
    """Replacement for `storage.high_water.HighWaterMark`."""

    def __init__(self, disk: Disk, path: Path) -> None:
        self._disk = disk
        self.path = path

    def read(self) -> tuple[int, int] | None:
        return self._disk.mark

    def write(self, identity: int, number: int) -> None:
        self._disk.mark = identity, number

    def close(self) -> None:
        pass


class Environment:
    def __init__(self, disk: Disk, tables: dict[bytes, Table], map_size: int, synced: bool) -> None:
        self._disk = disk
        self._tables = tables
        self._map_size = map_size
        self._synced = synced
        self.panicked = False

    def __enter__(self) -> Environment:
        return self

    def __exit__(self, *_: Any) -> None:
        self.close()

    def sync(self, force: bool = False) -> None:
        pass

    def reader_check(self) -> int:
        return 0

    def open_db(self, name: bytes, create: bool = True) -> Table:
        return self._tables.setdefault(name, Table())

    def begin(self, db: Table | None = None, write: bool = False, buffers: bool = False) -> Transaction:
        if write and self.panicked:
            raise PanicError("mdb_txn_begin: MDB_PANIC")
        return Transaction(self, self._disk, db, write, self._synced)

    def stat(self) -> dict[str, int]:
        return {"psize": PAGE}

    def info(self) -> dict[str, int]:
        pages = 3 + sum(_pages(table) for table in self._tables.values())
        return {"last_pgno": pages, "map_size": self._map_size}

    def close(self) -> None:
        pass


def _pages(table: Table) -> int:
    return 1 + len(table.keys) // 16


class Transaction:
    def __init__(
        self, environment: Environment, disk: Disk, db: Table | None, write: bool, synced: bool
    ) -> None:
        self._environment = environment
        self._disk = disk
        self._db = db
        self._write = write
        self._synced = synced
        self._undo: list[tuple[Table, bytes, bytes | None]] = []

    def __enter__(self) -> Transaction:
        return self

    def __exit__(self, kind: Any, *_: Any) -> None:
        undo = self._undo
        self._undo = []
        if kind is not None:
            take_back(undo)
        elif undo:
            try:
                self._disk.commit(undo, self._synced)
            except PanicError:
                self._environment.panicked = True
                raise

    def _table(self, db: Table | None) -> Table:
        table = db if db is not None else self._db
        assert table is not None
        return table

    def get(self, key: bytes, default: Any = None, db: Table | None = None) -> Any:
        return self._table(db).values.get(key, default)

    def put(self, key: bytes, value: bytes, db: Table | None = None, append: bool = False) -> bool:
        assert self._write
        table = self._table(db)
        if append and table.keys and key <= table.keys[-1]:
            return False
        self._undo.append((table, key, table.put(key, bytes(value))))
        return True

    def delete(self, key: bytes, db: Table | None = None) -> bool:
        assert self._write
        table = self._table(db)
        before = table.put(key, None)
        if before is not None:
            self._undo.append((table, key, before))
        return before is not None

    def drop(self, db: Table, delete: bool = True) -> None:
        for key in [*db.keys]:
            self.delete(key, db)

    def stat(self, db: Table) -> dict[str, int]:
        return {
            "entries": len(db.keys),
            "branch_pages": 0,
            "leaf_pages": _pages(db),
            "overflow_pages": 0,
        }

    def cursor(self, db: Table | None = None) -> Cursor:
        return Cursor(self, self._table(db))


class Cursor:
    """A cursor. Its position is an index into the sorted keys, and iteration continues from there."""

    def __init__(self, transaction: Transaction, table: Table) -> None:
        self._transaction = transaction
        self._table = table
        self._at = 0

    def _there(self) -> bool:
        return self._at < len(self._table.keys)

    def first(self) -> bool:
        self._at = 0
        return self._there()

    def last(self) -> bool:
        self._at = max(0, len(self._table.keys) - 1)
        return self._there()

    def next(self) -> bool:
        self._at += 1
        return self._there()

    def delete(self) -> bool:
        return self._transaction.delete(self.key(), self._table)

    def set_range(self, key: bytes) -> bool:
        self._at = bisect_left(self._table.keys, key)
        return self._there()

    def key(self) -> bytes:
        return self._table.keys[self._at] if self._there() else b""

    def value(self) -> bytes:
        return self._table.values[self.key()] if self._there() else b""

    def iternext(self, keys: bool = True, values: bool = True) -> Iterator[Any]:
        while self._there():
            key = self.key()
            yield (key, self._table.values[key]) if keys and values else key
            self._at += 1

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self.iternext()

    def putmulti(self, records: Iterable[tuple[bytes, bytes]], append: bool = False) -> None:
        for key, value in records:
            self._transaction.put(key, value, self._table)
