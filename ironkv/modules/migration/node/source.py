"""The replication connection to Redis during a migration: the replica's side of PSYNC, in a thread.

This connection is the *link*, and the Redis server is the *source*. After the handshake, the link sends
PSYNC. The source either continues its replication *stream* at the requested offset, or first sends all keys
as an RDB file, which is called the *transfer*. The file begins either with `$length`, or with `$EOF:mark`,
where the mark is 40 random bytes that are repeated after the file.

IronKV cannot read the definitions of search indexes from an RDB file, so the link asks the source for them
(`modules.migration.client.source_indexes`). The definitions must be those of the moment at which the source
takes its snapshot for the transfer, which is some time after PSYNC. So the link asks twice: before PSYNC, and
on a second connection after the reply to PSYNC. If the two answers differ, the link starts over.

The thread decodes the data, and passes it to the event loop in *parts*, each of which becomes one log entry.
At most `PARTS_MAX` parts are uncommitted at a time. If the cluster is slower than the source, the thread
stops reading from the socket, so the backlog builds up at the source and not in this node's memory.

https://redis.io/docs/latest/operate/oss_and_stack/management/replication/
"""

import contextlib
import logging
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, BinaryIO, Final, NamedTuple, cast

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply
from ironkv.modules.json.state.large_documents import LargeDocuments
from ironkv.modules.migration.client.source_indexes import IndexesRefused, SourceIndexes, read_indexes
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node import stream as replication_stream
from ironkv.modules.migration.node.stream import ReplicationStream, Unusable
from ironkv.modules.migration.state.migration import Migration, Phase
from ironkv.modules.search.state.indexes import create_command
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.state.keyspace.size_count import KEY_BYTES, idle_bytes
from ironkv.state.rdb import file, payload
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.numbers import VERSION_MAX
from ironkv.state.rdb.formats.reader import CHUNK
from ironkv.state.rdb.saved_indexes import SavedIndexes
from ironkv.system import clock

log = logging.getLogger(__name__)

PARTS_MAX: Final = 16
"""Maximum number of uncommitted parts. This keeps the cluster busy, and normally takes at most 8 MB."""
KEYS_MAX: Final = 2_000
"""Number of keys at which a part of the transfer is closed."""
BYTES_MAX: Final = 512 << 10
"""Bytes at which a part of the transfer is closed. A value is never divided, so a part may be larger."""
VALUE_BYTES: Final = 512 << 20
"""Maximum bytes of one key in the transfer. It must fit into the memory and into one log entry."""
LINE_MAX: Final = 4_096
CONNECT_S: Final = 5.0
SILENCE_S: Final = 60.0
"""Seconds without data after which the connection counts as broken, as `repl-timeout` of Redis."""
QUIET_S: Final = 15.0
"""Seconds without data after which an open connection is no contact. An idle Redis pings every 10 s."""
VALKEY: Final = b"9.1.0"
"""The version that the link announces: the newest Valkey whose transfer it can read.

Valkey refuses a replica of an older version if a hash has fields with deadlines.
"""
ACK_S: Final = 1.0
"""Seconds between two REPLCONF ACK messages, as on a replica of Redis."""
MARK_SIZE: Final = 40


class Received(NamedTuple):
    """One part of the transfer or the stream, as the link's thread passes it to the event loop.

    `kind` says what the part holds, such as keys or commands, and `EffectKind` documents the `values` for
    each kind. The importer tags the part with the migration or transfer to which it belongs, and logs it.
    """

    kind: EffectKind
    values: list[Any]
    size: int = 0
    """Approximate bytes of the part."""
    end: int = 0
    """Offset in the stream to acknowledge once the part is applied; 0 during the transfer."""
    messages: list[Args] = []  # noqa: RUF012  (never changed)
    """PUBLISH and SPUBLISH commands. They are not logged, but published once the part is applied."""
    has_code: bool = False
    """Whether a command in `values[3]` loads a function library. The leader logs its effects instead."""
    memory: int = 0
    """Estimated bytes that the keys of a part of the transfer need in memory."""


class SourceRefused(OSError):
    """The source refused a request. It may accept it later."""


class IndexesChanged(OSError):
    """The source's search indexes have changed around the beginning of a transfer. The next one may work."""

    def __init__(self) -> None:
        super().__init__("the source's search indexes changed while the full sync was starting")


class Closed(Exception):
    """The event loop has closed the link. This exception unwinds the thread."""


class Wire:
    """A blocking socket with a read buffer, and the little of RESP that the handshake needs."""

    def __init__(self, sock: socket.socket, kept_alive: Callable[[], None]) -> None:
        """`kept_alive` is called for each empty line, which Redis sends while it prepares a transfer."""
        self._socket = sock
        self._kept_alive = kept_alive
        self._buffer = b""

    def send(self, *words: bytes) -> None:
        self._socket.sendall(
            b"*%d\r\n" % len(words) + b"".join([b"$%d\r\n%b\r\n" % (len(word), word) for word in words])
        )

    def some(self, maximum: int) -> bytes:
        """Return at least one byte and at most `maximum`. Raises OSError, also at the end of the stream."""
        data = self._buffer or self._socket.recv(max(maximum, 4096))
        if not data:
            raise ConnectionResetError("the source closed the connection")
        self._buffer = data[maximum:]
        return data[:maximum]

    def wait(self, seconds: float) -> bool:
        """Return whether data arrives within this time."""
        if self._buffer:
            return True
        self._socket.settimeout(seconds)
        try:
            self._buffer = self._socket.recv(CHUNK)
        except TimeoutError:
            return False
        finally:
            self._socket.settimeout(SILENCE_S)
        if not self._buffer:
            raise ConnectionResetError("the source closed the connection")
        return True

    def line(self) -> bytes:
        """Return the next line that is not empty."""
        line = b""
        while True:
            data = self.some(LINE_MAX)
            head, end, rest = data.partition(b"\n")
            line += head
            if end:
                self._buffer = rest + self._buffer
                if line := line.rstrip(b"\r"):
                    return line
                self._kept_alive()
            elif len(line) > LINE_MAX:
                raise Unusable("the source does not reply to the handshake like a Redis server")

    def reply(self) -> bytes:
        """Return a simple reply or a bulk string. Raises Refused for an error."""
        line = self.line()
        if line.startswith(b"-"):
            raise SourceRefused(f"the source replied: {line[1:].decode('utf-8', 'replace')}")
        if not line.startswith(b"$"):
            return line[1:]
        size = _number(line[1:]) + 2
        if size > 1 << 20:
            raise Unusable("the source's reply to the handshake is too long")
        parts = []
        while size:
            parts.append(self.some(size))
            size -= len(parts[-1])
        return b"".join(parts)[:-2]


def _number(text: bytes) -> int:
    if not text.isdigit() or len(text) > 18:
        raise Unusable(
            f"the source sent {text[:40]!r} instead of a length, which violates the replication protocol of "
            "Redis"
        )
    return int(text)


def _replid(text: bytes) -> bytes:
    if len(text) != 40 or not text.isalnum():
        raise Unusable(
            f"the source sent {text[:60]!r} instead of a replication id, which violates the replication "
            "protocol of Redis"
        )
    return text


def _known_database(index: int) -> int:
    if index >= DATABASES:
        raise Unusable(f"the source uses database {index}, but IronKV has only {DATABASES} databases")
    return index


class SourceLink:
    """One connection to the source.

    `run` is the thread's function; the event loop calls `applied` and `close`.
    """

    def __init__(
        self,
        state: Migration,
        make_context: Callable[[], ssl.SSLContext] | None,
        port: int,
        token: bytes,
        post: Callable[[SourceLink, Received], None],
        ended: Callable[[SourceLink, str, bool], None],
        document_bytes_max: int,
    ) -> None:
        """Prepare a link that continues the migration from `state`. Call `run` in a thread to start it.

        - `make_context` returns the TLS context, or is None without TLS. It reads files, and may raise
          OSError.
        - `port` is this node's client port, which the source shows in its list of replicas.
        - `token` will identify the new transfer, if the source requires one.
        - `post` is called with each part.
        - `ended` is called once at the end, with the reason, and with True if a retry would fail too.
        - `document_bytes_max` is the size limit for JSON documents. A larger one stops the migration.

        All three callbacks run in the link's thread.
        """
        self.state = state
        self.token = state.token
        """Token of the transfer to which the parts belong that are posted now."""
        self._make_context = make_context
        self._context: ssl.SSLContext | None = None
        self._port = port
        self._new_token = token
        self._post = post
        self._ended = ended
        self._document_bytes_max = document_bytes_max
        self._free = threading.Semaphore(PARTS_MAX)
        # Parts are in flight while these two counts differ. The thread writes only the first, and the event
        # loop only the second, so they need no lock.
        self._posted = 0
        self._applied = 0
        self._acked = state.offset
        """Offset that the next REPLCONF ACK reports. It never includes an uncommitted write."""
        self._next_ack = 0.0
        self._key_begins = 0
        """Value of `received` when the current key of the transfer began."""
        self._socket: socket.socket | None = None
        self.closed = False
        self.online = False
        """Whether the source sends its stream."""
        self.copies = False
        """Whether the source prepares or sends a transfer."""
        self.replaces_keys = False
        """Whether the beginning of a transfer has been posted, and its end has not been applied."""
        self.settled = state.offset
        """Offset up to which the cluster has every write of the stream."""
        self.received = 0
        """Bytes of the transfer and the stream that this link has received."""
        self.expected_bytes = 0
        """Size of the transfer; 0 if the source does not announce it."""
        self.expected_keys = 0
        """Number of keys at the source; 0 if it refuses INFO."""
        self.began_s = clock.boot_s()
        """Monotonic time at which the transfer began."""
        self.heard_s = self.began_s
        """Monotonic time since which the link has been waiting for data."""
        self._is_decoding = False
        """Whether the thread works on the transfer instead of reading it. A huge key can take a minute."""
        self._kept_alive_s = self.began_s

    # -- on the event loop

    def is_alive(self, now_s: float) -> bool:
        """Return whether data arrives. The time in which the link is too busy to read counts, too."""
        return self._posted != self._applied or self._is_decoding or now_s - self.heard_s < QUIET_S

    def applied(self, end: int) -> None:
        """Note that the oldest part in flight has been applied. `end` is its `Received.end`."""
        self._acked = max(self._acked, end)
        self._applied += 1
        self._free.release()

    def close(self) -> None:
        """Make the thread exit soon, even if it waits for the socket or for parts in flight."""
        self.closed = True
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
        self._free.release()

    # -- in the thread

    def run(self) -> None:
        """Receive until the connection breaks, the source sends something unusable, or `close`."""
        why = ""
        is_final = False
        try:
            if self._make_context is not None:
                self._context = self._make_context()
            with socket.create_connection((self.state.host, self.state.port), CONNECT_S) as plain:
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if self._context is None:
                    self._socket = plain
                else:
                    self._socket = self._context.wrap_socket(plain, server_hostname=self.state.host)
                with self._socket:
                    self._socket.settimeout(SILENCE_S)
                    self._receive(Wire(self._socket, self._expect_transfer))
        except (Unusable, IndexesRefused) as error:
            why = str(error)
            is_final = True
        except Closed:
            pass
        except (OSError, ValueError, ErrorReply, InvalidReply) as error:
            why = str(getattr(error, "strerror", None) or error)
        except Exception as error:
            log.exception("internal error in the migration")
            why = f"internal error: {error!r}"
            is_final = True
        self.online = False
        if self.closed:  # any error was caused by `close`, and is not worth reporting
            self._ended(self, "", False)
        else:
            self._ended(self, why, is_final)

    def _expect_transfer(self) -> None:
        self.copies = True
        self.heard_s = clock.boot_s()

    def _receive(self, wire: Wire) -> None:
        """Ask the source to continue its stream or to transfer all keys, and then follow the stream."""
        self._handshake(wire)
        state = self.state
        # The wire has read all replies so far, and the source sends nothing by itself before PSYNC.
        indexes = read_indexes(Client(state.host, state.port, SILENCE_S, connected=self._socket).call)
        resumes = state.phase is Phase.FOLLOWING
        if resumes:
            wire.send(b"PSYNC", state.replid.encode(), b"%d" % (state.offset + 1))
        else:
            wire.send(b"PSYNC", b"?", b"-1")
        words = wire.reply().split()
        if words[:1] == [b"CONTINUE"] and resumes:
            # After a failover at the source, the same stream continues under a new replication id.
            if len(words) > 1 and _replid(words[1]).decode() != state.replid:
                self._give(Received(EffectKind.RENAME, [words[1]]))
            self._follow(wire, ReplicationStream(state.offset, state.database))
        elif words[:1] == [b"FULLRESYNC"] and len(words) == 3:
            offset = _number(words[2])
            self._expect_transfer()
            self._confirm(indexes)
            self._acked = 0
            self.settled = 0
            database = self._transfer(wire, _replid(words[1]), offset, indexes)
            self._follow(wire, ReplicationStream(offset, database))
        else:
            raise Unusable(f"the source replied {b' '.join(words)[:80]!r} to PSYNC")

    def _handshake(self, wire: Wire) -> None:
        """Log in, and introduce this node as a replica."""
        state = self.state
        if state.password:
            if state.user:
                wire.send(b"AUTH", state.user.encode(), state.password.encode())
            else:
                wire.send(b"AUTH", state.password.encode())
            wire.reply()
        wire.send(b"PING")
        wire.reply()
        with contextlib.suppress(SourceRefused):  # the number of keys serves only to show the progress
            wire.send(b"INFO", b"keyspace")
            self.expected_keys = _keys_in(wire.reply())
        for option in (
            (b"listening-port", b"%d" % self._port),
            (b"capa", b"eof", b"capa", b"psync2"),
            (b"version", VALKEY),
        ):
            wire.send(b"REPLCONF", *option)
            # An old server may not know the option. A replica of Redis ignores this error, too.
            with contextlib.suppress(SourceRefused):
                wire.reply()

    def _give(self, received: Received) -> None:
        """Pass a part to the event loop, and block while `PARTS_MAX` parts are waiting to be applied.

        A part that loads function libraries must be the only one in flight, because the leader runs its Lua
        code against the applied state. So for such a part, this also waits until all earlier parts, and then
        the part itself, are applied. Raises Closed if the link is closed.
        """
        if received.has_code:
            self._wait_until_applied()
        while not self._free.acquire(timeout=ACK_S):
            self._keep_alive()
        if self.closed:
            raise Closed
        self._posted += 1
        self._post(self, received)
        if received.has_code:
            self._wait_until_applied()

    def _wait_until_applied(self) -> None:
        while self._posted != self._applied:
            if self.closed:
                raise Closed
            self._keep_alive()
            time.sleep(0.002)

    # -- transfer

    def _keep_alive(self) -> None:
        """Send the source an empty line every `ACK_S` while decoding the transfer, as Redis replicas do.

        After sending the file, the source drops a replica that is silent for `repl-timeout`. Decoding the
        megabytes that are still in the socket buffers can take longer than that, and the transfer would then
        be repeated forever.
        """
        now = clock.boot_s()
        if self._is_decoding and self._socket is not None and now >= self._kept_alive_s + ACK_S:
            self._kept_alive_s = now
            with contextlib.suppress(OSError):  # the next read reports it
                self._socket.sendall(b"\n")

    def _confirm(self, indexes: SourceIndexes) -> None:
        """Check that the source's search indexes are unchanged since before PSYNC, and can be copied.

        Raises IndexesChanged or IndexesRefused. This runs before the transfer deletes the cluster's keys, so
        a failure loses nothing.
        """
        if not indexes.has_module or indexes.denial:
            return
        state = self.state
        access = Access(state.host, state.port, state.user, state.password or None, self._context)
        with access.connect(timeout=SILENCE_S) as client:
            if read_indexes(client.call) != indexes:
                raise IndexesChanged
        indexes.check()

    def _transfer(self, wire: Wire, replid: bytes, offset: int, indexes: SourceIndexes) -> int:
        """Receive all keys, and return the database in which the stream begins."""
        head = wire.line()
        if not head.startswith(b"$"):
            raise Unusable(f"the source sent {head[:40]!r} instead of the length of the RDB file")
        if head.startswith(b"$EOF:"):
            if len(head) != 5 + MARK_SIZE:
                raise Unusable("the EOF marker of the source's RDB file does not have 40 bytes")
            pieces = until_mark(lambda: wire.some(CHUNK), head[5:])
        else:
            self.expected_bytes = _number(head[1:])
            pieces = up_to(wire.some, self.expected_bytes)
        self.replaces_keys = True
        self._give(Received(EffectKind.BEGIN, [self._new_token]))
        self.token = self._new_token
        self.began_s = clock.boot_s()

        def more(size: int) -> bytes:
            self.heard_s = clock.boot_s()
            self._is_decoding = False
            data = next(pieces, b"")
            self._is_decoding = True
            self._keep_alive()
            self.received += len(data)
            if self.closed:
                raise Closed
            if self.received - self._key_begins > VALUE_BYTES:
                raise Unusable(
                    f"a key at byte {self._key_begins} of the source's RDB file is larger than "
                    f"{VALUE_BYTES >> 20} MB"
                )
            return data

        reading = file.RdbReader(cast(BinaryIO, _TransferFile(more)))
        too_large = LargeDocuments()
        reading.skip_documents_above(self._document_bytes_max, too_large.add)
        try:
            keys = iter(reading)
            first = [*islice(keys, 1)]  # the indexes come before it, so a mismatch costs no whole transfer
            creations = _index_commands(indexes, reading.indexes)
            count = self._give_keys(chain(first, keys), too_large)
        except Corrupt as error:
            raise Unusable(f"the source's RDB file cannot be read {error}") from None
        if reading.modules:
            raise Unusable(
                f"the source has data of the module {reading.modules[0]}, which IronKV does not support"
            )
        for each in sorted(reading.dropped):
            log.warning("the migration has dropped %s", each)
        if next(pieces, b"") or reading.offset != self.received:
            raise Unusable(f"the source's RDB file has extra data after its end, at byte {reading.offset}")
        # A master begins its stream with SELECT. A source that is itself a replica passes on its master's
        # stream unchanged, and names the selected database in the file instead.
        database = _known_database(_number(reading.aux.get(b"repl-stream-db", b"0")))
        code = [[b"FUNCTION", b"LOAD", text] for text in reading.libraries]
        values = [count, replid, offset, code + creations, database]
        self._give(Received(EffectKind.FOLLOW, values, end=offset, has_code=bool(code)))
        self._wait_until_applied()  # the first ACK tells the source that the cluster has all keys
        self.replaces_keys = False
        return database

    def _give_keys(self, keys: Iterable[file.RdbKey], too_large: LargeDocuments) -> int:
        """Pass all keys of the transfer to the event loop in parts, and return the number of keys.

        `too_large` collects the JSON documents above the size limit: the RDB reader adds those that it skips,
        and this method adds those that exceed the limit only after decoding. If there are any, the rest of
        the file is read only to list them all, and Unusable is raised. Also raises Unusable for an oversized
        key, and Corrupt.
        """
        total = 0  # keys in the parts that are posted; the next three describe the part that is being filled
        count = 0
        size = 0
        memory = 0
        parts: list[Any] = []
        records: list[Any] = []
        database = -1
        for index, key, value, deadline_ms in keys:
            self._key_begins = self.received
            too_large.add_if_above(self._document_bytes_max, index, key, value)
            if too_large.count:  # the rest of the transfer is read only to name all such documents
                continue
            if index != database:
                database = _known_database(index)
                records = []
                parts += index, records
            is_string = type(value) is bytes
            data = value if is_string else payload.dump(value, VERSION_MAX)
            if len(data) > VALUE_BYTES:
                raise Unusable(f"key {key[:100]!r} is larger than {VALUE_BYTES >> 20} MB")
            if is_string:
                records += key, deadline_ms or 0, data
                memory += len(data)
            else:  # the enclosing list tells a DUMP payload from a string
                records += key, deadline_ms or 0, [data]
                memory += idle_bytes(value)
            count += 1
            size += len(key) + len(data)
            memory += KEY_BYTES + len(key)
            if count >= KEYS_MAX or size >= BYTES_MAX:
                self._give(Received(EffectKind.KEYS, [total, parts], size, memory=memory))
                total += count
                parts = []
                count = 0
                size = 0
                memory = 0
                database = -1
        if too_large.count:
            raise Unusable(str(too_large))
        if count:
            self._give(Received(EffectKind.KEYS, [total, parts], size, memory=memory))
        return total + count

    # -- stream

    def _follow(self, wire: Wire, stream: ReplicationStream) -> None:
        """Receive the replication stream until the link is closed, and acknowledge the committed offset.

        The first REPLCONF ACK is sent immediately, because after a diskless transfer the source sends nothing
        until it gets one.
        """
        self.heard_s = clock.boot_s()
        self._is_decoding = False
        self.online = True
        self.copies = False
        while not self.closed:
            in_flight = self._posted != self._applied
            if not in_flight:
                # The source's PINGs advance the offset, but are not logged. Count them once everything before
                # them is committed, or this replica would never appear to have caught up.
                self.settled = stream.settled
                self._acked = stream.settled
            now = clock.boot_s()
            if now >= self._next_ack or (stream.wants_ack and not in_flight):
                stream.wants_ack = False
                self._next_ack = now + ACK_S
                wire.send(b"REPLCONF", b"ACK", b"%d" % self._acked)
            if not wire.wait(0.005 if in_flight else 0.1):
                if now - self.heard_s > SILENCE_S:
                    raise TimeoutError(f"the source sent nothing for {SILENCE_S:.0f} s")
                continue
            data = wire.some(replication_stream.CHUNK)
            self.heard_s = now
            self.received += len(data)
            for part in stream.feed(data):
                values = [part.begin, part.end, part.database, part.items]
                self._give(
                    Received(EffectKind.COMMANDS, values, part.size, part.end, part.messages, part.has_code)
                )


def _index_commands(indexes: SourceIndexes, saved: SavedIndexes) -> list[Args]:
    """Return the commands that create the source's search indexes and their aliases.

    `indexes` is what the source has reported through FT.INFO, and `saved` is what its RDB file contains. The
    aliases are only available from the file. If the file has a different number of indexes, one was created
    or dropped around the start of the transfer, and IndexesChanged is raised. Raises IndexesRefused if the
    file has indexes, but the source has rejected the commands that list them.
    """
    if saved.number and (indexes.denial or not indexes.has_module):
        why = indexes.denial or "it does not know FT._LIST"
        raise IndexesRefused(f"the source has search indexes, but does not list them: {why}")
    if saved.number != len(indexes.definitions):
        raise IndexesChanged
    commands = [create_command(definition) for definition in indexes.definitions.values()]
    if saved.aliases_by_name.keys() != indexes.definitions.keys():
        log.warning("the aliases of the source's search indexes are not copied, because they cannot be read")
        return commands
    for name, aliases in saved.aliases_by_name.items():
        commands += ([b"FT.ALIASUPDATE", alias, name] for alias in aliases)
    return commands


class _TransferFile:
    """The transfer as an object with a method `read`, which is what `state.rdb.file` needs."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self.read = read


def up_to(some: Callable[[int], bytes], size: int) -> Iterator[bytes]:
    """Yield the next `size` bytes in pieces."""
    while size:
        data = some(min(size, CHUNK))
        size -= len(data)
        yield data


def until_mark(some: Callable[[], bytes], mark: bytes) -> Iterator[bytes]:
    """Yield the bytes of a transfer in the `$EOF:mark` format, without the `mark` that ends it.

    `some` returns the next bytes from the socket. The mark may be split between two reads, so the last 40
    bytes are always held back. Only the end of the received data needs to be checked for the mark, because
    the source sends nothing after the mark until the replica acknowledges the transfer.
    """
    buffered = b""
    while buffered[-len(mark) :] != mark:
        data = buffered + some()
        buffered = data[-len(mark) :]
        if len(data) > len(mark):
            yield data[: -len(mark)]


def _keys_in(info: bytes) -> int:
    """Return the number of keys in all databases from INFO keyspace."""
    lines = info.decode("utf-8", "replace").splitlines()
    counts = [line.partition("keys=")[2].partition(",")[0] for line in lines if line.startswith("db")]
    return sum(int(count) for count in counts if count.isdigit())
