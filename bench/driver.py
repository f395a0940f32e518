"""Driver: sends prepared requests over several connections, for loads that redis-benchmark cannot make."""

import selectors
import socket
import time
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, Self

import hiredis

type Request = Sequence[object]
TIMEOUT_S: Final = 120
_MORE: Final = sentinel("_MORE")


class Chunk(NamedTuple):
    """Requests that a connection sends at once, before it waits for all their replies."""

    data: bytes
    replies: int
    sequel: Chunk | None = None
    """What the same connection sends once these replies have arrived."""


def chunk_of(requests: Sequence[Request], sequel: Chunk | None = None) -> Chunk:
    words = (tuple(word if type(word) is bytes else str(word) for word in each) for each in requests)
    packed = map(hiredis.pack_command, words)  # type: ignore[arg-type]  # its stub allows one word only
    return Chunk(b"".join(packed), len(requests), sequel)


class _Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = hiredis.Reader(notEnoughData=_MORE)
        self.owed = 0
        self.sequel: Chunk | None = None

    def send(self, chunk: Chunk) -> None:
        self.socket.sendall(chunk.data)
        self.owed = chunk.replies
        self.sequel = chunk.sequel

    def receive(self) -> None:
        if not (data := self.socket.recv(1 << 18)):
            raise SystemExit("a server has closed its connection")
        self.reader.feed(data)
        for reply in iter(self.reader.gets, _MORE):
            self.owed -= 1
            if isinstance(reply, Exception):
                raise SystemExit(f"a server has refused a request: {reply}")


class Driver:
    """Connections to one server. Any error reply ends the program, because it would spoil the result."""

    def __init__(self, port: int, connections: int, login: Request | None = None) -> None:
        self._connections = [_Connection(port) for _ in range(connections)]
        self._selector = selectors.DefaultSelector()
        for each in self._connections:
            self._selector.register(each.socket, selectors.EVENT_READ, each)
        if login is not None:
            self.run([chunk_of([login])] * connections)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._selector.close()
        for each in self._connections:
            each.socket.close()

    def run(self, chunks: Iterable[Chunk]) -> float:
        """Send each chunk over the next free connection, and return the seconds until the last reply."""
        began = time.perf_counter()
        left = iter(chunks)
        busy = 0
        for connection, first in zip(self._connections, left, strict=False):
            connection.send(first)
            busy += 1
        while busy:
            if not (ready := self._selector.select(TIMEOUT_S)):
                raise SystemExit(f"a server has not replied for {TIMEOUT_S} s")
            for key, _ in ready:
                connection = key.data
                connection.receive()
                if not connection.owed:
                    if (chunk := connection.sequel or next(left, None)) is None:
                        busy -= 1
                    else:
                        connection.send(chunk)
        return time.perf_counter() - began
