"""Connection to the source, in a thread: handshake, transfer of all keys, and the stream.

The thread decodes what it receives and passes it to the event loop in parts. At most `PARTS_MAX` of them are
on their way, so a slow cluster slows down the source's connection and needs no more memory.

The transfer has one of two forms. `$length` announces the size of the RDB file. `$EOF:mark` ends with a mark
of 40 random bytes, which follow the file.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO, Final, NamedTuple, cast

from ironkv.features.migration import stream as replication_stream
from ironkv.features.migration.stream import ReplicationStream, Unusable
from ironkv.state.commands.admin.follow import EffectKind
from ironkv.state.commands.admin.memory import KEY_BYTES, SAMPLES, footprint
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.state.rdb import file, payload
from ironkv.state.rdb.corrupt import Corrupt
from ironkv.state.rdb.reader import CHUNK
from ironkv.state.rdb.values import VERSION_MAX
from ironkv.state.tables.migration import Migration, Phase

log = logging.getLogger(__name__)

PARTS_MAX: Final = 16
"""Maximum parts on their way to a commit: enough to keep a busy cluster at work, and at most 8 MB."""
KEYS_MAX: Final = 2_000
BYTES_MAX: Final = 512 << 10
"""Maximum keys and bytes of one part of the transfer. A larger value is a part of its own."""
VALUE_BYTES: Final = 512 << 20
"""Maximum bytes of one key in the transfer. It must fit into the memory and into one log entry."""
LINE_MAX: Final = 4_096
CONNECT_S: Final = 5.0
SILENCE_S: Final = 60.0
"""Seconds without data after which the connection counts as broken, as `repl-timeout` of Redis."""
VALKEY: Final = b"9.1.0"
"""Newest Valkey whose transfer can be read.

Valkey refuses a replica of an older version if a hash has fields with deadlines.
"""
ACK_S: Final = 1.0
MARK_SIZE: Final = 40


class Received(NamedTuple):
    """Effect for the log: `kind` and `values` as `commands.admin.follow` defines them, without the guard."""

    kind: EffectKind
    values: list[Any]
    size: int = 0
    end: int = 0
    """Offset to acknowledge once it is applied; 0 during the transfer."""
    messages: list[Args] = []  # noqa: RUF012  (never changed)
    has_code: bool = False
    """Whether the items, the fourth of the values, load function libraries. The leader logs their effects."""
    memory: int = 0
    """Estimated bytes that the keys of a part of the transfer need in memory."""


class SourceRefused(OSError):
    """The source refused a request. It may accept it later."""


class Closed(Exception):
    """The node has ended the link."""


class Wire:
    """Socket with a buffer for reading."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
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
        """Return the next line that is not empty. Redis sends empty lines while it prepares a transfer."""
        line = b""
        while True:
            data = self.some(LINE_MAX)
            head, end, rest = data.partition(b"\n")
            line += head
            if end:
                self._buffer = rest + self._buffer
                if line := line.rstrip(b"\r"):
                    return line
            elif len(line) > LINE_MAX:
                raise Unusable("the source's reply to the handshake is not that of a Redis server")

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
        raise Unusable(f"the source sent {text[:40]!r} where a length belongs")
    return int(text)


def _replid(text: bytes) -> bytes:
    if len(text) != 40 or not text.isalnum():
        raise Unusable(f"the source sent {text[:60]!r} where a replication id belongs")
    return text


def _known_database(index: int) -> int:
    if index >= DATABASES:
        raise Unusable(f"the source uses database {index}, IronKV has {DATABASES} databases")
    return index


class SourceLink:
    """One connection to the source. `run` is the thread's function; the event loop uses the other methods."""

    def __init__(
        self,
        state: Migration,
        context: ssl.SSLContext | None,
        port: int,
        token: bytes,
        post: Callable[[SourceLink, Received], None],
        ended: Callable[[SourceLink, str, bool], None],
    ) -> None:
        """Prepare a link that continues from `state`.

        `post` gets each part, and `ended` the reason for the end and whether it is final. Both are called in
        the thread. `token` names a transfer if one is needed.
        """
        self.state = state
        self.token = state.token
        """Token of the effects that are posted now."""
        self._context = context
        self._port = port
        self._new_token = token
        self._post = post
        self._ended = ended
        self._free = threading.Semaphore(PARTS_MAX)
        self._posted = self._applied = 0
        self._acked = state.offset
        self._next_ack = 0.0
        self._key_begins = 0
        """Bytes received when the current key of the transfer began."""
        self._socket: socket.socket | None = None
        self.closed = False
        self.online = False
        """Whether the source sends its stream."""
        self.settled = state.offset
        """Offset up to which nothing is missing here."""
        self.received = 0
        """Bytes received in this link, and the expected bytes and keys of a transfer (0: unknown)."""
        self.expected_bytes = self.expected_keys = 0
        self.began_s = self.heard_s = time.monotonic()
        """Monotonic times at which the transfer began, and of the newest data."""

    # -- on the event loop

    def applied(self, end: int) -> None:
        """Note that the oldest part on its way is committed."""
        self._acked = max(self._acked, end)
        self._applied += 1
        self._free.release()

    def close(self) -> None:
        """End the link soon."""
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
            with socket.create_connection((self.state.host, self.state.port), CONNECT_S) as plain:
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._socket = (
                    self._context.wrap_socket(plain, server_hostname=self.state.host)
                    if self._context
                    else plain
                )
                with self._socket:
                    self._socket.settimeout(SILENCE_S)
                    self._receive(Wire(self._socket))
        except Unusable as error:
            why = str(error)
            is_final = True
        except Closed:
            pass
        except (OSError, ValueError) as error:
            why = str(getattr(error, "strerror", None) or error)
        except Exception as error:
            log.exception("internal error in the migration")
            why = f"internal error: {error!r}"
            is_final = True
        self.online = False
        self._ended(self, *(("", False) if self.closed else (why, is_final)))

    def _receive(self, wire: Wire) -> None:
        state = self.state
        if state.password:
            wire.send(b"AUTH", *([state.user.encode()] if state.user else []), state.password.encode())
            wire.reply()
        wire.send(b"PING")
        wire.reply()
        with contextlib.suppress(SourceRefused):
            wire.send(b"INFO", b"keyspace")
            self.expected_keys = _keys_in(wire.reply())
        for option in (
            (b"listening-port", b"%d" % self._port),
            (b"capa", b"eof", b"capa", b"psync2"),
            (b"version", VALKEY),
        ):
            wire.send(b"REPLCONF", *option)
            with contextlib.suppress(SourceRefused):  # as Redis: an old server may not know an option
                wire.reply()
        resumes = state.phase is Phase.FOLLOWING
        wire.send(
            b"PSYNC", *((state.replid.encode(), b"%d" % (state.offset + 1)) if resumes else (b"?", b"-1"))
        )
        words = wire.reply().split()
        if words[:1] == [b"CONTINUE"] and resumes:
            if len(words) > 1 and _replid(words[1]).decode() != state.replid:
                self._give(Received(EffectKind.RENAME, [words[1]]))
            self._follow(wire, ReplicationStream(state.offset, state.database))
        elif words[:1] == [b"FULLRESYNC"] and len(words) == 3:
            offset = _number(words[2])
            self._acked = self.settled = 0
            database = self._transfer(wire, _replid(words[1]), offset)
            self._follow(wire, ReplicationStream(offset, database))
        else:
            raise Unusable(f"the source replied {b' '.join(words)[:80]!r} to PSYNC")

    def _give(self, received: Received) -> None:
        """Pass a part to the event loop once there is room for it."""
        if received.has_code:  # the code runs on the state that all earlier parts have left
            self._wait_until_applied()
        while not self._free.acquire(timeout=ACK_S):
            pass
        if self.closed:
            raise Closed
        self._posted += 1
        self._post(self, received)
        if received.has_code:  # the leader may delay such a part, and no other must overtake it
            self._wait_until_applied()

    def _wait_until_applied(self) -> None:
        while self._posted != self._applied:
            if self.closed:
                raise Closed
            time.sleep(0.002)

    # -- transfer

    def _transfer(self, wire: Wire, replid: bytes, offset: int) -> int:
        """Receive all keys, and return the database in which the stream begins."""
        head = wire.line()
        if not head.startswith(b"$"):
            raise Unusable(f"the source sent {head[:40]!r} where the length of the transfer belongs")
        if head.startswith(b"$EOF:"):
            if len(head) != 5 + MARK_SIZE:
                raise Unusable("the mark at the end of the transfer must have 40 bytes")
            pieces = until_mark(lambda: wire.some(CHUNK), head[5:])
        else:
            self.expected_bytes = _number(head[1:])
            pieces = up_to(wire.some, self.expected_bytes)
        self._give(Received(EffectKind.BEGIN, [self._new_token]))
        self.token = self._new_token
        self.began_s = time.monotonic()

        def more(size: int) -> bytes:
            data = next(pieces, b"")
            self.received += len(data)
            self.heard_s = time.monotonic()
            if self.closed:
                raise Closed
            if self.received - self._key_begins > VALUE_BYTES:
                raise Unusable(
                    f"a key at byte {self._key_begins} of the transfer has more than {VALUE_BYTES >> 20} MB"
                )
            return data

        reading = file.RdbReader(cast(BinaryIO, _TransferFile(more)))
        try:
            count = self._give_keys(reading)
        except Corrupt as error:
            raise Unusable(f"the transfer cannot be read {error}") from None
        if reading.modules:
            raise Unusable(
                f"the source has data of the module {reading.modules[0]}, which IronKV does not know"
            )
        for each in sorted(reading.dropped):
            log.warning("the migration has dropped %s", each)
        if next(pieces, b"") or reading.offset != self.received:
            raise Unusable(f"the transfer has more data behind its end, at byte {reading.offset}")
        # A source that is a replica itself passes its stream on as it is, so no SELECT comes first.
        database = _known_database(_number(reading.aux.get(b"repl-stream-db", b"0")))
        code = [[b"FUNCTION", b"LOAD", text] for text in reading.libraries]
        values = [count, replid, offset, code, database]
        self._give(Received(EffectKind.FOLLOW, values, end=offset, has_code=bool(code)))
        self._wait_until_applied()  # the first ACK says that the cluster has all keys
        return database

    def _give_keys(self, reading: file.RdbReader) -> int:
        """Pass on all keys and return their number. Raises Corrupt, Unusable."""
        total = count = size = memory = 0
        parts: list[Any] = []
        records: list[Any] = []
        database = -1
        for index, key, value, deadline_ms in reading:
            self._key_begins = self.received
            if index != database:
                database = _known_database(index)
                records = []
                parts += index, records
            data = value if type(value) is bytes else payload.dump(value, VERSION_MAX)
            if len(data) > VALUE_BYTES:
                raise Unusable(f"key {key[:100]!r} has more than {VALUE_BYTES >> 20} MB")
            records += key, deadline_ms or 0, data if data is value else [data]
            count += 1
            size += len(key) + len(data)
            memory += KEY_BYTES + len(key) + (len(data) if data is value else footprint(value, SAMPLES))
            if count >= KEYS_MAX or size >= BYTES_MAX:
                self._give(Received(EffectKind.KEYS, [total, parts], size, memory=memory))
                total += count
                parts = []
                count = 0
                size = 0
                memory = 0
                database = -1
        if count:
            self._give(Received(EffectKind.KEYS, [total, parts], size, memory=memory))
        return total + count

    # -- stream

    def _follow(self, wire: Wire, stream: ReplicationStream) -> None:
        """Receive the stream until the link ends. The first ACK makes the source begin."""
        self.online = True
        while not self.closed:
            in_flight = self._posted != self._applied
            if not in_flight:
                self._acked = self.settled = stream.settled
            now = time.monotonic()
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


class _TransferFile:
    """Readable object for `state.rdb.file`."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self.read = read


def up_to(some: Callable[[int], bytes], size: int) -> Iterator[bytes]:
    """Yield the next `size` bytes in pieces."""
    while size:
        data = some(min(size, CHUNK))
        size -= len(data)
        yield data


def until_mark(some: Callable[[], bytes], mark: bytes) -> Iterator[bytes]:
    """Yield the data before the mark. The source sends nothing behind the mark before the first ACK."""
    held = b""
    while held[-len(mark) :] != mark:
        data = held + some()
        held = data[-len(mark) :]
        if len(data) > len(mark):
            yield data[: -len(mark)]


def _keys_in(info: bytes) -> int:
    """Return the number of keys in all databases from INFO keyspace."""
    lines = info.decode("utf-8", "replace").splitlines()
    counts = [line.partition("keys=")[2].partition(",")[0] for line in lines if line.startswith("db")]
    return sum(int(count) for count in counts if count.isdigit())
