"""Sends the node's data to a client as an RDB file, for `redis-cli --rdb`.

The node first catches up with the leader in a ReadIndex round, so that the file has every write that was
acknowledged before the request. It then writes one of its own snapshots to disk, as for a backup. It reads
that snapshot back 1 MB at a time, converts the records to RDB, and sends them.

The conversion runs on the event loop in short time slices, and a thread encodes large values. It needs memory
only for 1 MB of records, the largest value, and the output that the client has not read yet.

A client that has not announced `capa eof`, such as `redis-cli --cluster backup`, must be told the length of
the file in advance. Redis writes the file to disk for that. IronKV instead converts the snapshot twice, and
only counts the bytes in the first pass. That takes twice as long, but uses no disk space that the Raft log
might need.
"""

import logging
import secrets
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import compress
from typing import ClassVar, Final

from ironkv.errors import CommandError, IronKVError
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.server import Server
from ironkv.server.states import State
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.rdb import file
from ironkv.state.rdb.formats.numbers import FORMATS, VERSION_FIELDS
from ironkv.state.tables.registry import TABLES
from ironkv.storage.snapshots.store import EXTRAS, Manifest, SnapshotStore, open_record
from ironkv.system.pacing import HURRIED_PAUSE_MS, Pacer

log = logging.getLogger(__name__)

SLOW_PAUSE_S: Final = 0.02
"""Pause in seconds while the client reads too slowly, or another snapshot is being taken."""
KEEPALIVE_S: Final = 1.0
"""Interval in seconds of the empty lines that a client gets until the file begins, as from Redis."""
MARK_BYTES: Final = 20
INCOMPLETE: Final = (
    "LOADING the migration has not copied all keys from the Redis server yet: see INFO migration"
)

type Work = Callable[[], None]


@dataclass(frozen=True)
class SyncOptions(State):
    """Options that a client has set with REPLCONF."""

    survives_reset: ClassVar[bool] = True

    accepts_mark: bool = False
    """Whether the client finds the end of the file by a mark (`capa eof`)."""
    wants_changes: bool = False
    """Whether the client is a server that wants all later changes, too."""
    is_state_only: bool = False
    """`rdb-only`: the client has promised that it needs no changes."""
    has_keys: bool = True
    has_functions: bool = True


class RdbTransfer:
    """Transfer to one client."""

    def __init__(self, server: Server, client: Client, options: SyncOptions, *, full_resync: bool) -> None:
        """Prepare a transfer. `full_resync`: the client has sent PSYNC and expects its reply."""
        self.future = ReplyFuture(on_cancel=self._end)
        """Reply to the client: an error, or none, because the connection closes after the file."""
        self._server = server
        self._group = server.group
        self._scheduler = server.group.scheduler
        self._client = client
        self._options = options
        self._full_resync = full_resync
        self._mark = secrets.token_hex(MARK_BYTES).encode()
        self._writer: file.RdbWriter | None = None
        """Writer of the file, once it has begun."""
        self._is_counting = not options.accepts_mark
        """Whether this pass only finds the length of the file."""
        self._length = 0
        """Bytes that the first pass has counted, less those that the second has sent."""
        self._aux: dict[str, str] = {}
        self._rdb_version = 0
        self._libraries: list[bytes] = []
        """Texts of the libraries, for a file without keys."""
        self._manifest: Manifest | None = None
        self._owned = b""
        """By slot: 1 unless its keys in the snapshot arrive from another shard, or are left over."""
        self._records: list[bytes] = []
        """Key and record, alternately, of the current part of the snapshot."""
        self._work: Iterator[Work | None] = iter(())
        """Rest of the current task: yields None often, or work for a thread."""
        self._encoded: list[bytes] = []
        """Data of the file that is not in the client's output yet."""
        self._reader = slot_codec.ItemReader()
        self._pacer = Pacer()
        self._ended = False

    def begin(self) -> ReplyFuture:
        """Wait until this node's state is current, then send it."""
        log.info("client %s has requested an RDB file", self._client.address)
        self._group.confirm(self._confirmed)
        self._scheduler.call_later(KEEPALIVE_S, self._keep_alive)
        return self.future

    def _end(self) -> None:
        self._ended = True
        self._work = iter(())  # unfinished work refers back to this transfer, and would keep it for good

    def _keep_alive(self) -> None:
        if self._ended:
            return
        if self._manifest is not None:
            self._group.persistence.keep_backup(self._manifest.index)
        if self._writer is None or self._is_counting:
            self._send(b"\n")
            self._client.flush()
        self._scheduler.call_later(KEEPALIVE_S, self._keep_alive)

    def _confirmed(self, is_current: bool) -> None:
        if not is_current:
            self._refuse(self._group.redirects.no_quorum())
        elif self._options.has_keys:
            self._take_snapshot()
        elif not self._ended:
            self._libraries = _libraries_of(self._group.keyspace)
            self._begin_file(self._group.machine.applied)

    def _refuse(self, error: Reply) -> None:
        self._end()
        self.future.resolve(error)

    # -- the snapshot

    def _take_snapshot(self) -> None:
        if self._ended:
            return
        upstream = self._group.keyspace.upstream
        if upstream is not None and upstream.lacks_keys:  # nothing in the file would show that
            self._refuse(CommandError(INCOMPLETE))
            return
        try:
            if not self._group.is_suspect:
                self._owned = self._group.keyspace.database(0).owned  # the snapshot is of this very state
                self._group.persistence.backup().then(self._taken)
                return
        except CommandError:  # a snapshot is being taken or received, and may lack the newest writes
            pass
        self._scheduler.call_later(SLOW_PAUSE_S, self._take_snapshot)

    def _taken(self, reply: Reply) -> None:
        if self._ended:
            return
        if isinstance(reply, CommandError):
            self._refuse(reply)
            return
        self._manifest = manifest = Manifest.unpacked(reply[0])
        self._begin_file(manifest.index)

    def _fetch(self, after: bytes) -> None:
        assert self._manifest is not None
        self._group.persistence.backup_records(self._manifest.index, after).then(self._fetched)

    def _fetched(self, reply: Reply) -> None:
        if self._ended:
            return
        if isinstance(reply, CommandError):
            self._abort(reply)
            return
        self._records = reply
        self._work = self._convert() if reply else self._finish()
        self._step()

    # -- the file

    def _begin_file(self, index: int) -> None:
        """Settle what must be the same in both passes, and begin the first."""
        if self._full_resync:
            self._send(f"+FULLRESYNC {self._server.run_id} {index}\r\n".encode())
        if self._options.accepts_mark:
            self._send(b"$EOF:%b\r\n" % self._mark)
        created = str(int(self._scheduler.wall_ms() / 1000))
        self._aux = {"redis-ver": "7.2.0", "redis-bits": "64", "ctime": created, "ironkv-index": str(index)}
        self._rdb_version = self._version()
        for table in TABLES:
            if self._options.has_keys and (missing := table.missing_in_rdb(table.of(self._group.keyspace))):
                log.warning(
                    "the RDB file for client %s does not include %s. To copy everything, use `ironkv backup`",
                    self._client.address,
                    missing,
                )
        self._begin_pass()

    def _begin_pass(self) -> None:
        self._reader = slot_codec.ItemReader()
        self._writer = file.RdbWriter(self._encoded.append, self._aux, self._rdb_version)
        if self._options.has_keys:
            self._fetch(b"")
        else:
            self._add_libraries(self._libraries)
            self._work = self._finish()
            self._scheduler.call_soon(self._step)

    def _version(self) -> int:
        """Return the RDB format version for the file.

        If any hash field has a TTL, the file needs a newer version than the configured one. That is logged as
        a warning, because the replication protocol has no way to warn the client.
        """
        version = FORMATS[self._group.settings.snapshot.rdb_format]
        if version >= VERSION_FIELDS or not self._options.has_keys:
            return version
        if not self._group.keyspace.has_field_deadlines():
            return version
        log.warning(
            "some hash fields have a TTL, so only Redis 7.4 and later can load the RDB file for client %s. "
            "For Valkey 9.0 and later, set snapshot.rdb_format to valkey",
            self._client.address,
        )
        return VERSION_FIELDS

    def _send(self, *parts: bytes) -> None:
        self._client.out += parts
        self._client.output_bytes += sum(map(len, parts))

    def _add_libraries(self, texts: list[bytes]) -> None:
        assert self._writer is not None
        if self._options.has_functions:
            for text in texts:
                self._writer.add_library(text)

    def _convert(self) -> Iterator[Work | None]:
        """Write the keys of the current records, and yield after each."""
        assert self._manifest is not None
        assert self._writer is not None
        path = self._group.persistence.snapshots.path
        now_ms = self._manifest.stamp_ms
        for key, record in zip(self._records[::2], self._records[1::2], strict=True):
            content = open_record(path, key, record)
            group = SnapshotStore.group_of(key)
            if group == EXTRAS:
                with closing(Keyspace()) as scratch:
                    slot_codec.decode_globals(scratch, b"".join(content[1::2]))
                    self._add_libraries(_libraries_of(scratch))
                continue
            for part in compress(content[1::2], map(self._owned.__getitem__, content[::2])):
                if self._reader.has_large(part):
                    yield self._add_large
                for item in self._reader.take(group[0], part):
                    if item[3] is None or item[3] > now_ms:
                        self._writer.add(*item)
                    yield None
        self._fetch(self._records[-2])

    def _add_large(self) -> None:
        """Write the large value whose parts have all been read. This runs in a thread."""
        assert self._manifest is not None
        assert self._writer is not None
        for item in self._reader.end():
            if item[3] is None or item[3] > self._manifest.stamp_ms:
                self._writer.add(*item)

    def _finish(self) -> Iterator[Work | None]:
        assert self._writer is not None
        if self._reader.has_large():
            yield self._add_large
        self._writer.end()
        if self._options.accepts_mark:
            self._encoded.append(self._mark)
        yield None
        self._take_encoded()
        if self._is_counting:
            self._is_counting = False
            self._send(b"$%d\r\n" % self._length)
            self._begin_pass()
            return
        if self._length and not self._options.accepts_mark:
            raise IronKVError("the size of the RDB file differs from the announced size")
        log.info("client %s has received %d keys as an RDB file", self._client.address, self._writer.keys)
        self._end()
        self._client.close()

    # -- slices

    def _take_encoded(self) -> None:
        """Count or send the data that the writer has produced."""
        size = sum(map(len, self._encoded))
        if self._is_counting:
            self._length += size
        else:
            self._length -= size
            self._send(*self._encoded)
        self._encoded.clear()

    def _step(self) -> None:
        """Work for one slice, unless the client still has to read what it got."""
        if self._ended:
            return
        client = self._client
        scheduler = self._scheduler
        encoded = self._encoded
        self._take_encoded()
        if client.is_slow or client.out:
            client.flush()
        if client.is_slow or client.out:
            scheduler.call_later(SLOW_PAUSE_S, self._step)
            return
        until = scheduler.monotonic_ms() + self._pacer.begin_slice()
        try:
            for work in self._work:
                if work is not None:
                    self._group.persistence.in_thread(work, self._worked)
                    return
                if encoded or scheduler.monotonic_ms() >= until:
                    break
            else:
                return  # the next records are on their way, or the transfer is over
        except (IronKVError, MemoryError) as error:
            self._abort(error)
            return
        finally:
            pause_ms = self._pacer.end_slice(HURRIED_PAUSE_MS)
        scheduler.call_later(pause_ms / 1000, self._step)

    def _worked(self, error: BaseException | None) -> None:
        """Continue after work in the thread."""
        if error is None:
            self._step()
        else:
            self._abort(error)

    def _abort(self, error: BaseException) -> None:
        """Close the connection, because the protocol has no other way to abort a file transfer."""
        log.error("cannot send the RDB file to client %s: %s", self._client.address, error)
        self._end()
        self._client.kill()


def _libraries_of(keyspace: Keyspace) -> list[bytes]:
    return [library.text for library in keyspace.tables.libraries]
