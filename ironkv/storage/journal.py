"""Journal: the durable Raft log with term and vote, in LMDB behind a write-ahead log.

Tables      entries   index, u64 big-endian  →  record(kind, term, data)      (storage.codec)
            node      b"hard"                →  record(term, voted_for, commit hint, recovering)
                      b"base"                →  record(index, term, crc) of the entry before the first
                      b"wal"                 →  record(id, number) of the last checkpoint (storage.wal_format)

Small writes go to the write-ahead log. The *tail* are the entries that only this file has; a copy of their
records is in memory. A write that does not fit moves the tail to LMDB, in the same transaction.

Invariants, true between writes
    J1  entries have no gap from first_index to last_index; earlier ones may still be on disk until they are
        removed
    J2  terms never decrease along the log, and none exceeds hard.term
    J3  once write() returns, term, vote and entries are on disk together; otherwise it has raised FatalError
        and the node stops
    J4  an entry at or below the commit index is never replaced (the Raft core ensures this)
    J5  no write follows a failed one: after a failed fsync, lost pages may be reported as clean
    J6  `first_index` grows only in `trim_to`, which the reading thread calls; the writer's thread removes the
        entries below it later, oldest first, so no reader meets an entry that is being removed
    J7  the tail continues the entries in LMDB without a gap. Its dict only grows; a move to LMDB replaces it
        after the commit. So a reader that takes the dict first, and then a transaction, misses no entry
    J8  opening a journal that may have lost a durable write changes no evidence of that: the write-ahead log
        and the high-water mark stay as they are until the next write
    J9  the base comes from a verified entry, so trimming never carries damage over to the rest of the log

One thread at a time writes (`journal_writer`). Any thread may read, in transactions that end with the call.
Never use writemap, metasync=False or sync=False: https://lmdb.readthedocs.io/ , docs/decisions/.
"""

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NoReturn

import lmdb

from ironkv.errors import DamagedEntry, FatalError, IronKVError
from ironkv.message_pack import FIRST_BYTES, pack_into, unpack
from ironkv.raft.messages import Entry, Persist
from ironkv.storage import codec
from ironkv.storage.advice import after_damage
from ironkv.storage.async_write import AsyncWriter
from ironkv.storage.disk_space import is_full, preallocated_bytes
from ironkv.storage.flush import flush_drive
from ironkv.storage.high_water import HighWaterMark
from ironkv.storage.lmdb_env import open_env
from ironkv.storage.wal import WriteAheadLog
from ironkv.storage.wal_format import PAYLOAD_MAX
from ironkv.system import clock

log = logging.getLogger(__name__)

JOURNAL_TABLES: Final = (b"entries", b"node")
HARD_KEY = b"hard"
BASE_KEY = b"base"
WAL_KEY = b"wal"
WAL_FILE: Final = "wal"
TRIM_ALONG: Final = 64
"""Number of trimmed entries that a write removes in its own transaction, beyond as many as it adds."""
TRIM_ALONE: Final = 1_000
"""Old entries removed in one separate transaction while there are no writes: about a millisecond."""
RECORD_BYTES: Final = 32
"""Maximum bytes that a record in the write-ahead log adds to the data of its entry."""
HARD_BYTES: Final = 256
"""Maximum bytes of a write to the write-ahead log without entries."""
HINT_EVERY: Final = 32
"""Writes between two updates of the commit hint. Each update dirties one more page, for a mere hint."""
CHECK_ENTRIES: Final = 500
CHECK_BYTES: Final = 1 << 20
"""Number of entries, and bytes, after which a step of a check for damage ends."""
LOST_WRITES_MAX: Final = 1 << 32
"""Write numbers that are skipped after a loss, so that no remnant of a lost write looks newer."""


class DiskFull(IronKVError):
    """Error: the disk is full. Nothing was written or damaged, and the write may be repeated."""


class Journal:
    """Durable log of one node. Opening it raises FatalError if its contents fail verification."""

    def __init__(
        self,
        path: Path,
        map_size: int = 64 << 30,
        *,
        readonly: bool = False,
        write_ahead: bool = False,
        accept_loss: bool = False,
        env_path: Path | None = None,
    ) -> None:
        """With `write_ahead`, small writes go to the write-ahead log. Its records are always read.

        With `accept_loss`, a journal that has lost its last writes opens with what is left, and sets `loss`.
        A journal that has lost everything always opens: it has no `hard`, so no caller can mistake it for a
        complete one. `env_path` is the directory of data.mdb, if that is not `path`.
        """
        self.path = path
        self._readonly = readonly
        self._write_ahead = write_ahead
        try:
            if not readonly and not (path / "data.mdb").exists():
                _set_aside(path / WAL_FILE)  # its records continue a file that is gone
            self._env = open_env(env_path or path, map_size, JOURNAL_TABLES, readonly=readonly)
            self._entries = self._env.open_db(b"entries", create=False)
            self._node = self._env.open_db(b"node", create=False)
        except lmdb.Error as error:
            raise FatalError(f"journal {path} cannot be opened: {error}") from error
        self._failed = False
        self._base = codec.Base()
        self._moving = threading.Lock()
        """Held while the base moves, so that a trim cannot undo a reset that the other thread is writing."""
        self.writes = self.commits = 0
        """Number of writes, and how many of them went to LMDB."""
        self.last_write_ms = 0.0
        self.hard: codec.Hard | None = None
        """Hard state found at open; None if this journal never had one."""
        self.loss: str | None = None
        """Reason why durable writes may be missing, as found at open; or None."""
        self.damage: DamagedEntry | None = None
        """Error of the highest entry that any reader has found damaged."""
        self.on_damage: Callable[[str], None] = lambda what: None
        """Called with a description of new damage, in the thread that has found it."""
        self._node_copy: dict[bytes, bytes] = {}
        """Contents of the table `node` as of the last commit."""
        self._verified = codec.Base()
        """Entry that `_position` has last verified. Each heartbeat may ask for the term of a huge entry."""
        self._wal = WriteAheadLog(path / WAL_FILE, secrets.randbits(63), 0)
        self._mark = HighWaterMark(path)
        self._tail: dict[int, bytes] = {}
        """Records of the entries that only the write-ahead log has, by index (J7)."""
        self._committing = 0
        """Bytes that the LMDB transaction in progress needs for its pages."""
        self._tail_hard = b""
        """The newest hard state, if only the write-ahead log has it."""
        self._promise: tuple[int, str | None, bool] | None = None
        self._hint_age = 0
        self._early_hint: int | None = None
        """Commit index that was stored with the last change of term or vote; None once a higher one is."""
        self._unwritten: tuple[bytes, int, list[bytes], int] = b"", 0, [], 0
        """Hard state, first index, records and new crc of the write to the write-ahead log in progress."""
        self._started, self._starting = 0.0, 0
        """Time in s at which `start` began a write, and its size on disk in bytes."""
        try:
            self._read_hard()
            self._compare_with_mark()
            if not accept_loss:
                self._refuse_loss()
            self._read_bounds()
            self._check()
        except BaseException:
            self.close()
            raise

    def _read_hard(self) -> None:
        """Read term and vote, and the records of the write-ahead log that LMDB does not contain."""
        with self._env.begin(db=self._node) as txn:
            self._node_copy = self._node_records(txn)
        hard = self._node_copy.get(HARD_KEY)
        wal = self._node_copy.get(WAL_KEY)
        self.hard = codec.decode_hard(hard) if hard is not None else None
        version = codec.format_of(hard) if hard is not None else codec.HARD_FORMAT
        needs_wal = version > codec.HARD_FORMAT  # otherwise the node has stopped cleanly
        if wal is None:
            if needs_wal:
                raise FatalError(
                    f"journal {self.path} has lost its record of the write-ahead log: it is damaged"
                )
            return
        self._wal = WriteAheadLog(self.path / WAL_FILE, *codec.decode_wal(wal))
        try:
            found = self._wal.recover(readonly=self._readonly)
        except OSError as error:
            raise FatalError(f"the write-ahead log of journal {self.path} cannot be read: {error}") from error
        if found.damage is not None and (needs_wal or found.is_ahead):
            self.loss = f"{self._wal.path} {found.damage}"
        for payload in found.payloads:
            hard, first, records = unpack(payload)
            if hard:
                self.hard = codec.decode_hard(hard)
                self._tail_hard = hard
            self._tail.update(zip(range(first, first + len(records)), records, strict=True))
        if needs_wal and not self._wal.size:
            self._give_up_wal()

    def _compare_with_mark(self) -> None:
        """Set `loss` if the high-water mark knows of writes that this journal lacks."""
        identity, number = self._mark.read() or self.position
        if self.loss is None and identity != self._wal.identity:
            self.loss = f"{self.path} is not the journal that this node wrote, according to {self._mark.path}"
        elif self.loss is None and number > self._wal.number:
            self.loss = (
                f"journal {self.path} ends with write {self._wal.number}, but {self._mark.path} has recorded "
                f"write {number}: the journal is an older copy, or its end is damaged"
            )
        if self.loss is not None:
            self.continue_after(identity, max(number, self._wal.number) + LOST_WRITES_MAX)
            self._give_up_wal()
        elif self._write_ahead and self.hard is not None:
            self._mark.write(*self.position)  # the node may acknowledge a write that the last process began

    def _refuse_loss(self) -> None:
        if self.loss is not None and self.hard is not None:
            raise FatalError(
                f"{self.loss}. Acknowledged writes may be missing. {after_damage(self.path.parent)}"
            )

    def has_lost_wal(self) -> bool:
        """Return whether the write-ahead log in use was deleted or moved. A crash would lose its records."""
        return self._wal.size > 0 and not self._wal.path.exists()

    def _give_up_wal(self) -> None:
        """Stop using the write-ahead log with the next commit. The commit after that creates a new one."""
        if self.hard is not None:
            self._tail_hard = codec.encode_hard(self.hard)

    @property
    def position(self) -> tuple[int, int]:
        """Id of this journal, and the number of its last write."""
        return self._wal.identity, self._wal.number

    def continue_after(self, identity: int, number: int) -> None:
        """Continue the numbering of a journal that ended at this `position`.

        Call it before the first write.
        """
        self._wal.close()
        self._wal = WriteAheadLog(self.path / WAL_FILE, identity, number)

    def _read_bounds(self) -> None:
        """Read the bounds of the log. Raises FatalError if entries are missing."""
        with self._env.begin() as txn:
            base = txn.get(BASE_KEY, db=self._node)
            begins = codec.decode_base(base) if base is not None else codec.Base()
            cursor = txn.cursor(self._entries)
            first = codec.index_of(cursor.key()) if cursor.first() else begins.index + 1
            last = codec.index_of(cursor.key()) if cursor.last() else begins.index
            self._chain = codec.crc_of(cursor.value()) if cursor.last() else begins.chain
            self._last_term = codec.term_of(cursor.value()) if cursor.last() else begins.term
            count = dict(txn.stat(self._entries))["entries"]
        if first != begins.index + 1 or count != last - begins.index:
            raise FatalError(
                f"journal {self.path} begins at entry {first} and holds {count} entries up to {last}, where "
                f"{begins.index + 1} and {last - begins.index} are expected: entries are missing"
            )
        if self._tail:
            if last + 1 not in self._tail:
                raise FatalError(
                    f"entry {last + 1} is missing between journal {self.path} and its write-ahead log"
                )
            last = max(self._tail)
            self._chain = codec.crc_of(self._tail[last])
            self._last_term = codec.term_of(self._tail[last])
        with self._moving:
            self._gone = begins.index
            self.last_index = last
            if begins.index >= self._base.index:  # else `trim_to` is ahead of what is removed so far
                self._base = begins

    def _check(self) -> None:
        """Compare term, vote and commit index with the entries. Raises FatalError."""
        if self._last_term > self.term_at_open:
            says = "is missing" if self.hard is None else f"says {self.term_at_open}"
            raise FatalError(
                f"journal {self.path} holds an entry of term {self._last_term}, but its record of term and "
                f"vote {says}: this node must not vote any more"
            )
        if self.commit > self.last_index:
            raise FatalError(
                f"journal {self.path} ends at entry {self.last_index}, but entries up to {self.commit} were "
                "committed: the end is missing"
            )

    @property
    def term_at_open(self) -> int:
        """Term found at open."""
        return self.hard.term if self.hard is not None else 0

    @property
    def voted_for(self) -> str | None:
        """Node that received this node's vote in that term."""
        return self.hard.voted_for if self.hard is not None else None

    @property
    def commit(self) -> int:
        """Highest index known to be committed, as found at open."""
        return self.hard.commit if self.hard is not None else 0

    # -- reading (the Raft core's `Stored`)

    @property
    def first_index(self) -> int:
        """Oldest stored entry, or `last_index + 1` if there is none."""
        return self._base.index + 1

    def term(self, index: int) -> int:
        """Return the term of entry `index`, from the one before the first on.

        Raises KeyError if it is not stored, and DamagedEntry if damage has made its term unknown.
        """
        base = self._base
        if index == base.index:
            return base.term
        if (recent := self._tail.get(index)) is not None:
            return codec.term_of(recent)
        if not self._gone < index <= self.last_index:
            raise KeyError(index)
        if (position := self._position(index)) is not None:
            return position.term
        # Terms never decrease (J2), so the intact entries around a damaged one mostly tell its term.
        before = self._first_intact(range(index - 1, base.index, -1)) or base
        after = self._first_intact(range(index + 1, self.last_index + 1))
        if before.term != (after.term if after is not None else self._highest_term()):
            assert self.damage is not None
            raise self.damage
        return before.term

    def _highest_term(self) -> int:
        """Return the term of the hard state, which no entry exceeds (J2)."""
        if not self.writes:
            return self.term_at_open
        return codec.decode_hard(self._tail_hard or self._node_copy[HARD_KEY]).term

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Return verified entries low..high: at most `max_bytes`, but at least one entry.

        The list ends before a damaged entry. Raises DamagedEntry if that is the first one.
        """
        found: list[Entry] = []
        size = 0
        try:
            for entry in self._scan(low):
                size += len(entry.data)
                if entry.index > high or (found and size > max_bytes):
                    break
                found.append(entry)
        except DamagedEntry as damage:
            if not found:
                self._note(damage)
                raise
        if not found and low <= min(high, self.last_index):
            self._note(_missing(low))
            raise _missing(low)
        return found

    def replay(self, first: int = 0) -> Iterator[Entry]:
        """Yield all stored entries from `first` on, verified, and read in short transactions."""
        index = max(first, self.first_index)
        while index <= self.last_index:
            for entry in self.entries(index, self.last_index, 4 << 20):
                yield entry
                index = entry.index + 1

    def _scan(self, low: int) -> Iterator[Entry]:
        tail = self._tail  # before the transaction (J7)
        with self._env.begin(db=self._entries) as txn:
            chain = self._base.chain
            if low > self.first_index:
                chain = _chain_for(low, tail.get(low - 1) or txn.get(codec.key_of(low - 1)))
            index = low
            cursor = txn.cursor()
            if index not in tail and cursor.set_range(codec.key_of(low)):
                for key, record in cursor:
                    if key != codec.key_of(index):
                        raise _missing(index)
                    chain = codec.verify_entry(index, record, chain)
                    yield codec.decode_entry(index, record)
                    index += 1
                    if index in tail:
                        break
        while (recent := tail.get(index)) is not None:
            chain = codec.verify_entry(index, recent, chain)
            yield codec.decode_entry(index, recent)
            index += 1

    def _position(self, index: int) -> codec.Base | None:
        """Return the term and the crc of an entry; None if it is damaged, which is then noted."""
        if (recent := self._tail.get(index)) is not None:
            return codec.base_after(index, recent)
        with self._env.begin(db=self._entries, buffers=True) as txn:
            crc = codec.stored_crc(txn.get(codec.key_of(index), default=b""))
            if (index, crc) != (self._verified.index, self._verified.chain):
                try:
                    self._verified = codec.base_after(index, self._verify(txn, index))
                except DamagedEntry as damage:
                    self._note(damage)
                    return None
        return self._verified

    def _first_intact(self, indexes: range) -> codec.Base | None:
        """Return the position of the first of these entries that is not damaged, if any."""
        return next(filter(None, map(self._position, indexes)), None)

    def _verify(self, txn: lmdb.Transaction, index: int) -> codec.Buffer:
        """Return the verified record of an entry in LMDB. Raises DamagedEntry."""
        record = txn.get(codec.key_of(index), db=self._entries)
        if record is None:
            raise _missing(index)
        base = self._base
        if index == base.index + 1:
            chain = base.chain
        else:
            chain = _chain_for(index, txn.get(codec.key_of(index - 1), db=self._entries))
        codec.verify_entry(index, record, chain)
        return record

    def view(self) -> dict[str, int | float]:
        """Return sizes and indexes for INFO."""
        info = self._env.info()
        page = self._env.stat()["psize"]
        end = (info["last_pgno"] + 1) * page
        end += preallocated_bytes(self.path / "data.mdb", end)
        return {
            "bytes_used": end + self._wal.size,
            "bytes_mapped": info["map_size"],
            "first_index": self.first_index,
            "last_index": self.last_index,
            "bytes_free": max(0, end - self._pages_used() * page),
            "writes": self.writes,
            "last_write_ms": round(self.last_write_ms, 3),
        }

    @property
    def memory_bytes(self) -> int:
        """Bytes in memory for the tail and for the write in progress. Any thread may read it."""
        return sum(map(len, self._tail.values())) + self._committing

    def _pages_used(self) -> int:
        with self._env.begin() as txn:
            stats: list[dict[str, Any]] = [dict(txn.stat(db)) for db in (self._entries, self._node)]
        return 3 + int(sum(s["branch_pages"] + s["leaf_pages"] + s["overflow_pages"] for s in stats))

    # -- damage (`replication.scrubbing`)

    @property
    def damaged_index(self) -> int:
        """Highest entry that was found damaged; 0 if none was."""
        return self.damage.index if self.damage is not None else 0

    @property
    def is_damaged(self) -> bool:
        """Whether a damaged entry is not trimmed yet."""
        return self.damaged_index >= self.first_index

    def _note(self, damage: DamagedEntry) -> None:
        """Remember a damaged entry, unless it is trimmed. Report it unless a repair is under way."""
        if damage.index < self.first_index or damage.index <= self.damaged_index:
            return
        is_new = not self.is_damaged
        self.damage = DamagedEntry(damage.index, str(damage))  # the traceback would keep a transaction
        if is_new:
            self.on_damage(f"{self.path}: entry {damage.index} is damaged")

    def check_entries(self) -> Iterator[None]:
        """Verify the entries that LMDB has now, and note damaged ones. Yield after each step.

        No write may be in progress during a step, because it may remove or replace entries.
        """
        index = 0
        end = self.last_index
        while (index := max(index, self.first_index)) <= (end := min(end, self.last_index - len(self._tail))):
            last = min(end, index + CHECK_ENTRIES - 1)
            size = 0
            with self._env.begin(buffers=True) as txn:
                while index <= last and size < CHECK_BYTES:
                    try:
                        size += len(self._verify(txn, index))
                    except DamagedEntry as damage:
                        self._note(damage)
                    index += 1
            yield

    def repair_from_memory(self) -> Iterator[None]:
        """Check term, vote and the write-ahead log, and write them again if they are damaged.

        Yields after each step. No write may be in progress during a step. Raises FatalError.
        """
        with suppress(DiskFull):  # the next check tries again
            with self._env.begin() as txn:
                is_intact = self._node_records(txn) == self._node_copy
            if not is_intact:
                self.trim(0)  # each commit restores that table
            for begin in range(0, self._wal.size, CHECK_BYTES):
                yield
                if not self._wal.is_intact(begin, CHECK_BYTES):
                    self.on_damage(f"{self._wal.path} is damaged")
                    self.trim(0)  # LMDB now has all records, and the header is new
                    try:
                        self._wal.clear()
                    except OSError as error:
                        self._raise_write_error(error)

    def _node_records(self, txn: lmdb.Transaction) -> dict[bytes, bytes]:
        return {bytes(key): bytes(record) for key, record in txn.cursor(self._node)}

    # -- writing

    def write(self, persist: Persist) -> None:
        """Write term, vote and entries, durable on return.

        Raises DiskFull, or FatalError, after which no write may follow (J5).
        """
        if self._failed:
            raise FatalError("the journal failed before: no write may follow")
        started = clock.stopwatch_s()
        if not self._write_ahead or not self._append(persist):
            self._commit(persist, TRIM_ALONG + len(persist.entries))
        self.writes += 1
        self.last_write_ms = (clock.stopwatch_s() - started) * 1000.0

    def _append(self, persist: Persist) -> bool:
        """Write to the write-ahead log. Return False if this write is for LMDB."""
        size = self._size_in_wal(persist)
        if size is None:
            return False
        if not self._wal.has_space(size):
            self._commit(None, TRIM_ALONG)
        try:
            self._wal.append(self._encode(persist))
        except OSError as error:
            self._promise = None
            self._raise_write_error(error)
        self._appended()
        return True

    def async_writer(self) -> AsyncWriter | None:
        """Return a writer for `start`, or None if that is not possible yet.

        Raises OSError if the system does not support it.
        """
        return self._wal.async_writer()

    def start(self, persist: Persist, writer: AsyncWriter) -> bool:
        """Start a write that fits into the write-ahead log. Return False if it needs `write`.

        `end` must follow before any other write. Raises OSError; the next write must then be `write`.
        """
        size = self._size_in_wal(persist)
        if size is None or self._failed or not self._wal.has_space(size):
            return False
        self._started = clock.stopwatch_s()
        try:
            self._starting = self._wal.start(self._encode(persist), writer)
        except OSError:
            self._promise = None
            raise
        return True

    def end(self, writer: AsyncWriter) -> None:
        """Wait for the write that `start` has begun. Raises DiskFull or FatalError, as `write` does."""
        try:
            written = writer.end()
            if written != self._starting:
                raise OSError(f"only {written} of {self._starting} bytes were written")
        except OSError as error:
            self._promise = None
            self._raise_write_error(error)
        self._appended()
        self.writes += 1
        self.last_write_ms = (clock.stopwatch_s() - self._started) * 1000.0

    def _size_in_wal(self, persist: Persist) -> int | None:
        """Return the maximum size in bytes of a write in the write-ahead log; None if it is for LMDB."""
        # The first write after a start marks LMDB's hard state (`codec.HARD_WITH_WAL`).
        if self._promise is None or persist.reset is not None or not self._wal.size:
            return None
        entries = persist.entries
        if not entries:
            return HARD_BYTES
        if entries[0].index != self.last_index + 1:
            return None
        size = sum([len(entry.data) for entry in entries]) + len(entries) * RECORD_BYTES + HARD_BYTES
        return size if size <= PAYLOAD_MAX // 2 else None

    def _encode(self, persist: Persist) -> bytearray:
        """Return the payload for the write-ahead log. `_appended` follows once it is durable."""
        first = self.last_index + 1
        chain = self._chain
        records = []
        for entry in persist.entries:
            record, chain = codec.encode_entry(entry, chain)
            records.append(record)
        hard = self._hard_of(persist, codec.HARD_WITH_WAL)
        self._unwritten = hard, first, records, chain
        payload = bytearray(FIRST_BYTES)
        pack_into((hard, first, records), payload)
        return payload

    def _appended(self) -> None:
        hard, index, records, self._chain = self._unwritten
        for record in records:
            self._tail[index] = record
            index += 1
        self.last_index = index - 1
        if hard:
            self._tail_hard = hard
        self._mark.write(self._wal.identity, self._wal.number)

    def _hard_of(self, persist: Persist, version: int) -> bytes:
        """Return the record of the hard state. Most writes of entries need none, and get b""."""
        promise = (persist.term, persist.voted_for, persist.recovering)
        # Store the first commit of a term at once, because it may commit the entry with the cluster's id. A
        # node that restarted without knowing its id would pass for a member of any cluster with this name,
        # such as a shard that has replaced its own.
        is_first_commit = self._early_hint is not None and persist.commit > self._early_hint
        is_hint_due = is_first_commit or self._hint_age >= HINT_EVERY or not persist.entries
        if promise == self._promise and not is_hint_due and persist.reset is None:
            self._hint_age += 1
            return b""
        if promise != self._promise:
            self._early_hint = persist.commit
        elif is_first_commit:
            self._early_hint = None
        self._promise = promise
        self._hint_age = 0
        hard = codec.Hard(persist.term, persist.voted_for, persist.commit, persist.recovering)
        return codec.encode_hard(hard, version)

    def _commit(self, persist: Persist | None, drop: int) -> None:
        """Write to LMDB, and remove up to `drop` old entries. Raises DiskFull or FatalError."""
        added = 0 if persist is None else sum([len(entry.data) for entry in persist.entries])
        self._committing = self.memory_bytes + 2 * added
        try:
            with self._transaction() as txn:
                if persist is not None:
                    self._put(txn, persist)
                self._drop_old(txn, drop + 2 * len(self._tail))
        except (lmdb.Error, OSError) as error:
            self._raise_write_error(error)
        except BaseException:
            self._failed = True
            raise
        finally:
            self._committing = 0
        self.commits += 1

    @contextmanager
    def _transaction(self) -> Iterator[lmdb.Transaction]:
        """Begin a write transaction that first moves the tail to LMDB."""
        wal = self._wal
        if self._write_ahead and not wal.size and not self._tail_hard:
            self._promise = None  # LMDB's hard state must name the new file before that takes a record
            wal.create()
        checkpoint = wal.begin_checkpoint()
        with self._env.begin(write=True) as txn:
            if self._node_records(txn) != self._node_copy:
                self.on_damage(f"{self.path}: the record of term, vote or first entry is damaged")
                txn.drop(self._node, delete=False)
                txn.cursor(self._node).putmulti(list(self._node_copy.items()))
            if self._tail:
                records = [(codec.key_of(index), record) for index, record in self._tail.items()]
                txn.cursor(self._entries).putmulti(records, append=True)
            if self._tail_hard:
                txn.put(HARD_KEY, self._tail_hard, db=self._node)
            txn.put(WAL_KEY, codec.encode_wal(wal.identity, checkpoint), db=self._node)
            yield txn
            node_records = self._node_records(txn)
        self._node_copy = node_records
        self._tail = {}
        self._tail_hard = b""
        wal.end_checkpoint()
        try:
            flush_drive(self.path / "data.mdb")
        except OSError as error:  # the commit cannot be taken back
            raise FatalError(self._explain(error)) from error
        if self._write_ahead:
            self._mark.write(wal.identity, checkpoint)

    def _put(self, txn: lmdb.Transaction, persist: Persist) -> None:
        version = codec.HARD_WITH_WAL if self._write_ahead and self._wal.size else codec.HARD_FORMAT
        if hard := self._hard_of(persist, version):
            txn.put(HARD_KEY, hard, db=self._node)
        if persist.reset is not None:
            self._reset(txn, *persist.reset)
        if not persist.entries:
            return
        first = persist.entries[0].index
        if first > self.last_index + 1 or first < self.first_index:
            raise FatalError(f"entries from {first} do not join the journal, which ends at {self.last_index}")
        if first <= self.last_index:
            self._truncate(txn, first)
        chain = self._chain
        for entry in persist.entries:
            record, chain = codec.encode_entry(entry, chain)
            if not txn.put(codec.key_of(entry.index), record, db=self._entries, append=True):
                raise FatalError(f"journal {self.path} holds entries behind {entry.index} that it should not")
        self._chain = chain
        self.last_index = persist.entries[-1].index

    def _truncate(self, txn: lmdb.Transaction, first: int) -> None:
        """Remove conflicting entries from `first` on, which were never committed (J4)."""
        for index in range(first, self.last_index + 1):
            txn.delete(codec.key_of(index), db=self._entries)
        before = txn.get(codec.key_of(first - 1), db=self._entries) if first > self.first_index else None
        self._chain = codec.crc_of(before) if before is not None else self._base.chain
        self.last_index = first - 1

    # -- compaction

    def trim_to(self, index: int) -> None:
        """Release all entries up to `index`, which are durable, for removal (J6).

        Call it in the thread that reads. If entry `index` is damaged, this only notes the damage (J9).
        """
        with self._moving:
            if self.first_index <= index <= self.last_index:
                self._base = self._position(index) or self._base

    @property
    def trimming(self) -> bool:
        """Whether released entries are still to be removed."""
        return self._gone < self._base.index

    def trim(self, maximum: int = TRIM_ALONE) -> None:
        """Remove up to `maximum` old entries in a separate transaction. Raises DiskFull or FatalError."""
        if self._failed:
            raise FatalError("the journal failed before: no write may follow")
        self._commit(None, maximum)

    def _drop_old(self, txn: lmdb.Transaction, maximum: int) -> None:
        """Remove about `maximum` released entries: more if the last one would be a damaged one (J9)."""
        goal = self._base
        if self._gone >= goal.index or not maximum:
            return
        base = goal
        for index in range(self._gone + maximum, goal.index):
            with suppress(DamagedEntry):
                base = codec.base_after(index, self._verify(txn, index))
                break
        # Delete by position, because a lookup would miss an entry whose key is damaged.
        cursor = txn.cursor(self._entries)
        cursor.first()
        for _ in range(base.index - self._gone):
            cursor.delete()
        txn.put(BASE_KEY, codec.encode_base(base), db=self._node)
        self._gone = base.index

    def note_commit(self, commit: int) -> None:
        """Store the final commit index when the node stops, for tools that read the files."""
        if self._failed or self._promise is None:
            return
        term, voted_for, recovering = self._promise
        hard = codec.Hard(term, voted_for, min(commit, self.last_index), recovering)
        try:
            with self._transaction() as txn:
                txn.put(HARD_KEY, codec.encode_hard(hard), db=self._node)
        except (lmdb.Error, OSError) as error:
            raise FatalError(self._explain(error)) from error

    def reset(self, index: int, term: int, *, recovering: bool) -> None:
        """Remove all entries at start, and continue after a snapshot that ends with entry (`index`, `term`).

        `recovering`: this node may have forgotten promises (`raft.voters`). Raises FatalError.
        """
        hard = self.hard or codec.Hard()
        # This node has voted in no later term than `hard.term`, so it may adopt the snapshot's term if that
        # is higher.
        self.hard = hard._replace(
            term=max(hard.term, term),
            voted_for=hard.voted_for if hard.term >= term else None,
            commit=index,
            recovering=recovering,
        )
        try:
            with self._transaction() as txn:
                self._reset(txn, index, term)
                txn.put(HARD_KEY, codec.encode_hard(self.hard), db=self._node)
        except (lmdb.Error, OSError) as error:
            raise FatalError(self._explain(error)) from error

    def replace(self, new: Entry) -> None:
        """Replace the entry of a stopped node that has the index of `new`. Raises FatalError."""
        try:
            with self._transaction() as txn:
                before = txn.get(codec.key_of(new.index - 1), db=self._entries)
                verified = chain = codec.crc_of(before) if before is not None else self._base.chain
                for index in range(new.index, self.last_index + 1):
                    record = bytes(txn.get(codec.key_of(index), default=b"", db=self._entries))
                    verified = codec.verify_entry(index, record, verified)
                    entry = new if index == new.index else codec.decode_entry(index, record)
                    record, chain = codec.encode_entry(entry, chain)
                    txn.put(codec.key_of(index), record, db=self._entries)
                self._chain = chain
        except (lmdb.Error, OSError) as error:
            raise FatalError(self._explain(error)) from error

    def _reset(self, txn: lmdb.Transaction, index: int, term: int) -> None:
        txn.drop(self._entries, delete=False)
        base = codec.Base(index, term, 0)
        txn.put(BASE_KEY, codec.encode_base(base), db=self._node)
        with self._moving:
            self._base = base
            self._gone = self.last_index = index
        self._chain = 0

    def _raise_write_error(self, error: Exception) -> NoReturn:
        """Raise DiskFull if a write failed on a full disk and changed nothing, else FatalError (J5).

        On a full disk the transaction was aborted, and the files hold what they held before: no page that an
        older transaction needs was touched. A retry writes all its pages again. So it does not depend on
        pages that a failed flush may have left clean but not on disk. If LMDB's own state is in doubt, it
        reports PanicError.
        """
        if isinstance(error, lmdb.PanicError | lmdb.CorruptedError) or not is_full(self.path):
            self._failed = True
            raise FatalError(self._explain(error)) from error
        try:
            self._read_bounds()
        except lmdb.Error as doubt:
            self._failed = True
            raise FatalError(self._explain(doubt)) from error
        self._promise = None
        raise DiskFull(
            f"the disk under {self.path} is full: nothing is written until there is space again"
        ) from error

    def _explain(self, error: Exception) -> str:
        if isinstance(error, lmdb.MapFullError):
            return f"journal {self.path} has reached its map size: raise journal.map_size and start again"
        if isinstance(error, lmdb.CorruptedError):  # the next start may succeed, and would end here again
            return f"journal {self.path} is damaged: {error}. {after_damage(self.path.parent)}"
        return f"journal {self.path} could not be written: {error}. Check the disk before starting again"

    def close(self) -> None:
        self._wal.close()
        self._mark.close()
        self._env.close()


def _missing(index: int) -> DamagedEntry:
    return DamagedEntry(index, f"journal entry {index} is missing")


def _chain_for(index: int, before: codec.Buffer | None) -> int:
    """Return the crc that seeds that of entry `index`, from the record before it. Raises DamagedEntry."""
    if before is None:
        raise DamagedEntry(index, f"journal entry {index - 1} is missing")
    return codec.stored_crc(before)


def _set_aside(wal: Path) -> None:
    """Move a write-ahead log out of the journal's directory, because it has acknowledged writes."""
    if wal.exists():
        kept = wal.parent.with_name(f"{wal.parent.name}.{WAL_FILE}.{int(clock.wall_s() * 1e9)}")
        wal.rename(kept)
        log.error("the journal %s has lost data.mdb; its write-ahead log is now %s", wal.parent, kept)
