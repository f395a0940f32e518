"""Floor: the least that a replicated, durable SET and a GET cost with the libraries that IronKV uses.

    python -m bench.floor follower PORT DIR
    python -m bench.floor leader PORT DIR FOLLOWER_PORT FOLLOWER_PORT

Three processes with a fixed leader write each batch to a file with one flush, and the leader replies after a
majority. There are no elections, checks, deadlines, users or metrics. So the cost of IronKV above this floor
is the cost of its features.
"""

import asyncio
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from queue import SimpleQueue
from struct import Struct
from threading import Thread
from typing import Any, Final

import hiredis
import msgpack
import uvloop

FILE_BYTES: Final = 16 << 20
PAGE: Final = 4_096
_HEAD: Final = Struct(">IQ")
"""Length of the rest of a frame, and the commit index of the leader."""
_INDEX: Final = Struct(">Q")
_RECORD: Final = Struct(">QI")

Entry = tuple[int, bytes]
state: dict[bytes, bytes] = {}


class Journal:
    """One thread with one durable write per batch, in a file that exists already."""

    def __init__(self, path: Path, loop: asyncio.AbstractEventLoop) -> None:
        path.mkdir(parents=True, exist_ok=True)
        self._loop = loop
        self._at = 0
        self._file = os.open(path / "journal", os.O_RDWR | os.O_CREAT | os.O_DSYNC, 0o600)
        os.write(self._file, bytes(FILE_BYTES))
        self._orders: SimpleQueue[tuple[list[Entry], Callable[[], None]]] = SimpleQueue()
        Thread(target=self._run, daemon=True).start()

    def write(self, entries: list[Entry], done: Callable[[], None]) -> None:
        self._orders.put((entries, done))

    def _run(self) -> None:
        while True:
            entries, done = self._orders.get()
            data = b"".join([_RECORD.pack(index, len(entry)) + entry for index, entry in entries])
            if self._at + len(data) > FILE_BYTES:
                self._at = 0
            os.pwrite(self._file, data, self._at)
            self._at += -(-len(data) // PAGE) * PAGE
            self._loop.call_soon_threadsafe(done)


class Leader:
    """Collects SETs while the journal is busy. Each batch is one entry."""

    def __init__(self, journal: Journal, loop: asyncio.AbstractEventLoop) -> None:
        self._journal = journal
        self._loop = loop
        self.links: list[asyncio.WriteTransport] = []
        self._open: list[tuple[Client, list[bytes]]] = []
        self._batches: dict[int, list[tuple[Client, list[bytes]]]] = {}
        self._matches: dict[Any, int] = {}
        self._last = self._commit = 0
        self._writing = self._woken = False

    def propose(self, client: Client, args: list[bytes]) -> None:
        self._open.append((client, args))
        if not self._woken and not self._writing:
            self._woken = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._woken = False
        if self._writing or not self._open:
            return
        batch = self._open
        self._open = []
        self._last += 1
        data = msgpack.packb([self._last, int(time.time() * 1000), [args for _, args in batch]])
        self._batches[self._last] = batch
        for link in self.links:
            link.write(_HEAD.pack(len(data) + _INDEX.size, self._commit) + data)
        self._writing = True
        self._journal.write([(self._last, data)], self._written)

    def _written(self) -> None:
        self._writing = False
        self.acknowledged(self, self._last)
        self._flush()

    def acknowledged(self, node: Any, index: int) -> None:
        self._matches[node] = index
        while self._commit < sorted([*self._matches.values(), 0, 0])[-2]:
            self._commit += 1
            replies: dict[Client, list[bytes]] = {}
            for client, args in self._batches.pop(self._commit):
                state[args[1]] = args[2]
                replies.setdefault(client, []).append(b"+OK\r\n")
            for client, parts in replies.items():
                client.transport.write(b"".join(parts))


class Client(asyncio.Protocol):
    """Connection of a client."""

    transport: Any

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._reader = hiredis.Reader()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        out = []
        while (args := self._reader.gets()) is not False:
            assert type(args) is list
            if args[0] == b"GET":
                value = state.get(args[1])
                out.append(b"$-1\r\n" if value is None else b"$%d\r\n%b\r\n" % (len(value), value))
            elif args[0] == b"SET":
                self._leader.propose(self, args)
            else:
                out.append(b"*0\r\n")
        if out:
            self.transport.write(b"".join(out))


class Link(asyncio.Protocol):
    """The leader's connection to a follower, which sends the index of each durable entry."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._rest = b""

    def connection_made(self, transport: Any) -> None:
        self._leader.links.append(transport)

    def data_received(self, data: bytes) -> None:
        data = self._rest + data
        end = len(data) // _INDEX.size * _INDEX.size
        self._rest = data[end:]
        if end:
            self._leader.acknowledged(self, _INDEX.unpack_from(data, end - _INDEX.size)[0])


class Follower(asyncio.Protocol):
    """A follower's connection to the leader."""

    transport: Any

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._buffer = bytearray()
        self._unwritten: list[Entry] = []
        self._unapplied: list[Any] = []
        self._writing = False
        self._last = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        buffer = self._buffer
        at = 0
        buffer += data
        while len(buffer) - at >= _HEAD.size:
            size, commit = _HEAD.unpack_from(buffer, at)
            end = at + _HEAD.size - _INDEX.size + size
            if len(buffer) < end:
                break
            data = bytes(buffer[at + _HEAD.size : end])
            at = end
            entry = msgpack.unpackb(data)
            self._unwritten.append((entry[0], data))
            self._unapplied.append(entry)
            while self._unapplied and self._unapplied[0][0] <= commit:
                for _, key, value in self._unapplied.pop(0)[2]:
                    state[key] = value
        del buffer[:at]
        self._write()

    def _write(self) -> None:
        if not self._writing and self._unwritten:
            entries = self._unwritten
            self._unwritten = []
            self._writing = True
            self._last = entries[-1][0]
            self._journal.write(entries, self._written)

    def _written(self) -> None:
        self._writing = False
        self.transport.write(_INDEX.pack(self._last))
        self._write()


async def main(role: str, port: str, path: str, *followers: str) -> None:
    loop = asyncio.get_running_loop()
    journal = Journal(Path(path), loop)
    if role == "leader":
        leader = Leader(journal, loop)
        for follower in followers:
            await loop.create_connection(lambda: Link(leader), "127.0.0.1", int(follower))
        server = await loop.create_server(lambda: Client(leader), "127.0.0.1", int(port))
    else:
        server = await loop.create_server(lambda: Follower(journal), "127.0.0.1", int(port))
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
