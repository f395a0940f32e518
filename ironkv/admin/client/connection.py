"""Small blocking Redis client: RESP2 and RESP3, pipelines, raw bytes.

It has no pool, no retries and no reconnects, because a tool that checks a server must see each reply and each
broken connection.
"""

import socket
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from types import TracebackType
from typing import Any, ClassVar, Final, Self

Argument = bytes | str | int | float

SEND_BYTES: Final = 64 << 10
"""Bytes for one call of `sendall`. Its timeout applies to the whole call, even while a slow link delivers."""


class ErrorReply(Exception):
    """An error reply. `str(error)` is the line without the leading `-`."""

    @property
    def code(self) -> str:
        """First word of the error: `NOTLEADER`, `ERR`, `WRONGTYPE`."""
        return str(self).split(" ", 1)[0]


USER = "IRONKV_USER"
"""Environment variable for the user that the tools log in as."""
PASSWORDS = ("IRONKV_PASSWORD", "REDISCLI_AUTH")
"""Environment variables for the password. The first one that is set counts."""


class InvalidReply(Exception):
    """Received data that is not valid RESP."""


class PushMessage(list["Reply"]):
    """A RESP3 push message."""


# Simple strings are `str` and bulk strings are `bytes`, so that a test can distinguish +OK from $2 OK.
Reply = str | bytes | int | float | bool | None | ErrorReply | list["Reply"] | dict[object, "Reply"]


def encode(arguments: Iterable[Argument]) -> bytes:
    """Encode one command as RESP."""
    parts = [a if isinstance(a, bytes) else str(a).encode("utf-8", "surrogateescape") for a in arguments]
    return b"*%d\r\n" % len(parts) + b"".join([b"$%d\r\n%b\r\n" % (len(p), p) for p in parts])


class ReplyReader(ABC):
    """Decoder of RESP2 and RESP3 replies. A subclass supplies the bytes.

    It is written in Python, although hiredis is faster, because `ironkv cluster` must work without installed
    packages, and because hiredis does not distinguish simple strings from bulk strings.
    """

    TEXT_ERRORS: ClassVar[str] = "surrogateescape"
    """Python's error handler for decoding simple strings and errors that are not valid UTF-8."""

    def __init__(self, received: bytes = b"") -> None:
        self._buffer = received
        self._at = 0
        """Offset of the first byte in the buffer that has not been decoded."""

    def read(self) -> Reply:
        """Read one reply. Error replies are returned, not raised. Raises InvalidReply, OSError."""
        line = self._line()
        try:
            return self._reply(line)
        except ValueError:
            raise InvalidReply(f"not a RESP reply: {line[:80]!r}") from None

    def _reply(self, line: bytes) -> Reply:
        kind = line[:1]
        rest = line[1:]
        match kind:
            case b"+":
                return rest.decode("utf-8", self.TEXT_ERRORS)
            case b"-":
                return ErrorReply(rest.decode("utf-8", self.TEXT_ERRORS))
            case b":":
                return int(rest)
            case b"$" | b"=":
                size = int(rest)
                return None if size < 0 else self._bulk(size)
            case b"*" | b"~":
                count = int(rest)
                return None if count < 0 else self._array(count)
            case b">":
                return PushMessage(self.read() for _ in range(int(rest)))
            case b"%":
                return {_hashable(self.read()): self.read() for _ in range(int(rest))}
            case b"_":
                return None
            case b"#":
                return rest == b"t"
            case b",":
                return float(rest)
            case b"(":
                return int(rest)
            case b"!":
                return ErrorReply(self._bulk(int(rest)).decode("utf-8", self.TEXT_ERRORS))
        raise ValueError(kind)

    def _line(self) -> bytes:
        while True:
            end = self._buffer.find(b"\r\n", self._at)
            if end >= 0:
                line = self._buffer[self._at : end]
                self._at = end + 2
                return line
            self._fill()

    def _bulk(self, size: int) -> bytes:
        if (missing := size + 2 - (len(self._buffer) - self._at)) > 0:
            self._fill(missing)
        data = self._buffer[self._at : self._at + size]
        self._at += size + 2
        return data

    def _array(self, count: int) -> list[Reply]:
        return [self.read() for _ in range(count)]

    @abstractmethod
    def _fill(self, missing: int = 1) -> None:
        """Add at least `missing` bytes to the buffer, or raise an error."""


class Client(ReplyReader):
    """One connection to a server, over TLS if a `context` is given."""

    def __init__(
        self,
        host: str,
        port: int,
        timeout: float = 10.0,
        context: ssl.SSLContext | None = None,
        server_name: str = "",
        *,
        connected: socket.socket | None = None,
    ) -> None:
        """Connect to the host and port, unless `connected` is a socket that leads to the server already."""
        super().__init__()
        if connected is None:
            connected = socket.create_connection((host, port), timeout)
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket = connected
        self.socket.settimeout(timeout)
        if context is not None:
            self.socket = context.wrap_socket(self.socket, server_hostname=server_name or host)
        self._keeps_waiting: Callable[[float], bool] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self.socket.close()

    def set_timeout(self, seconds: float) -> None:
        """Set the time after which a silent server makes a read or a write raise TimeoutError."""
        self.socket.settimeout(seconds)

    def wait_while(self, keeps_waiting: Callable[[float], bool], interval_s: float) -> None:
        """Let a callback decide how long reads wait for the server, in place of the fixed timeout.

        Whenever the server has sent nothing for another `interval_s` seconds, `keeps_waiting` is called with
        the total seconds of silence. If it returns False, the read raises TimeoutError.
        """
        self._keeps_waiting = keeps_waiting
        self.socket.settimeout(interval_s)

    @contextmanager
    def polling(self, poll: Callable[[], None], interval_s: float) -> Iterator[None]:
        """Within the `with` block, call `poll` every `interval_s` seconds while a read waits for the server.

        The fixed timeout does not apply in the block, so `poll` must raise an exception to give up. A
        callback from `wait_while` stays in effect, and is called before `poll`.
        """
        before = self._keeps_waiting
        timeout_s = self.socket.gettimeout()

        def keeps_waiting(silent_s: float) -> bool:
            if before is not None and not before(silent_s):
                return False
            poll()
            return True

        self.wait_while(keeps_waiting, interval_s)
        try:
            yield
        finally:
            self._keeps_waiting = before
            self.socket.settimeout(timeout_s)

    def call(self, *arguments: Argument) -> Reply:
        """Send one command and return its reply. Raises ErrorReply."""
        self.send(arguments)
        reply = self.read()
        if isinstance(reply, ErrorReply):
            raise reply
        return reply

    def authenticate(self, password: str, user: str = "") -> None:
        """Send AUTH, also to a node that needs no password. Raises ErrorReply."""
        try:
            self.call("AUTH", *([user] if user else []), password)
        except ErrorReply as error:
            # "ERR AUTH …": no password is set, so none is needed. Old versions of Redis have other words.
            if error.code != "ERR" or "max number of clients" in str(error):
                raise

    def pipeline(self, commands: Sequence[Sequence[Argument]]) -> list[Reply]:
        """Send all commands at once and return their replies. Error replies are returned, not raised."""
        self.send(*commands)
        return [self.read() for _ in commands]

    def send(self, *commands: Sequence[Argument]) -> None:
        self.send_raw(b"".join([encode(c) for c in commands]))

    def send_raw(self, data: bytes) -> None:
        try:
            for at in range(0, len(data), SEND_BYTES):
                self.socket.sendall(data[at : at + SEND_BYTES])
        except BrokenPipeError:  # a program takes that for a closed standard output, which is no failure
            raise ConnectionResetError("the server closed the connection") from None

    def closed_by_server(self) -> bool:
        """Wait until the server closes the connection. Return False on received data or a timeout."""
        try:
            return self.socket.recv(1) == b""
        except ConnectionResetError:
            return True
        except TimeoutError:
            return False

    def _fill(self, missing: int = 1) -> None:
        """Receive at least `missing` bytes into the buffer. Raises OSError.

        The pieces are joined only at the end. Appending each piece would take quadratic time for a large
        value.
        """
        pieces = [self._buffer[self._at :]]
        try:
            while missing > 0:
                pieces.append(self._receive(max(65536, min(missing, 1 << 20))))
                if not pieces[-1]:
                    raise ConnectionResetError("the server closed the connection")
                missing -= len(pieces[-1])
        finally:
            self._buffer = b"".join(pieces)
            self._at = 0

    def _receive(self, maximum: int) -> bytes:
        began = time.monotonic()
        while True:
            try:
                return self._receive_once(maximum)
            except TimeoutError:
                if self._keeps_waiting is None or not self._keeps_waiting(time.monotonic() - began):
                    raise

    def _receive_once(self, maximum: int) -> bytes:
        """Return the next bytes from the socket, or `b""` if the server has closed the connection.

        With TLS, a BrokenPipeError may be left over from a different connection that this thread used
        earlier, because Python leaves the error in OpenSSL's error queue (CPython issue 148594). Python
        clears that queue only when it creates a TLS connection. So this function creates a dummy one, and
        reads a second time.
        """
        with suppress(BrokenPipeError):
            return self.socket.recv(maximum)
        if isinstance(self.socket, ssl.SSLSocket):
            self.socket.context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="unused")
            with suppress(BrokenPipeError):
                return self.socket.recv(maximum)
        return b""


def mapped(reply: Any) -> dict[str, Any]:
    """Decode a map reply into strings. RESP2 sends a map as a flat list of keys and values."""
    if not (isinstance(reply, dict) or (isinstance(reply, list) and len(reply) % 2 == 0)):
        raise InvalidReply(f"not a map: {reply!r:.80}")
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2], strict=True)
    return {_text(key): _text(value) for key, value in pairs}


def maps(reply: Any) -> list[dict[str, Any]]:
    """Decode a list of map replies."""
    if not isinstance(reply, list):
        raise InvalidReply(f"not a list: {reply!r:.80}")
    return [mapped(each) for each in reply]


def info(reply: Reply) -> dict[str, str]:
    """Parse the fields of an INFO reply. Return an empty dict for any other reply."""
    lines = reply.decode("utf-8", "replace").splitlines() if isinstance(reply, bytes) else []
    return dict(line.split(":", 1) for line in lines if ":" in line)


def info_of_loading(client: Client) -> dict[str, str]:
    """Return the INFO fields of a node that is still loading its data, without logging in.

    A loading node cannot check passwords yet. If it refuses INFO without a login, return `{"loading": "1"}`.
    """
    try:
        return info(client.call("INFO"))
    except ErrorReply:
        return {"loading": "1"}


def _text(value: Any) -> Any:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else value


def _hashable(reply: Reply) -> object:
    return tuple(map(_hashable, reply)) if isinstance(reply, list) else reply
