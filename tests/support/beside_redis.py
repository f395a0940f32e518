"""Comparison with Redis: runs the same client commands on a virtual node and on a real Redis."""

import contextlib
import socket
import time
from collections import Counter
from typing import Any

import hiredis

from ironkv.admin.client.connection import encode
from tests.recording import exchange
from tests.state.commands.oracle import Oracle
from tests.support.virtual_cluster import Client, Error, VirtualNode

TURNS = 8
"""Iterations of Redis's event loop after which all effects of one step are complete."""


class RedisClient:
    """The part of `virtual.Client` that the tests use, connected to Redis."""

    def __init__(self, oracle: Oracle) -> None:
        self._socket: Any = None
        self._reader = hiredis.Reader(replyError=Error)
        exchange(b"connect", lambda: self._connect(oracle))

    def _connect(self, oracle: Oracle) -> None:
        path = oracle.path
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.connect(str(path))
        self._socket.setblocking(False)

    def raw(self, data: bytes) -> None:
        exchange(data, lambda: self._socket.sendall(data))

    def _receive(self) -> bytes:
        received = b""
        with contextlib.suppress(BlockingIOError):
            while data := self._socket.recv(1 << 20):
                received += data
        return received

    def received(self) -> bytes:
        """Return the bytes that have arrived since the last call."""
        return exchange(b"receive", self._receive)

    def take(self) -> list[Any]:
        self._reader.feed(self.received())
        recovering = []
        while (reply := self._reader.gets()) is not False:
            recovering.append(f"-{reply}" if isinstance(reply, Error) else reply)
        return recovering

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()


class Beside:
    """Named clients, each connected to both servers."""

    def __init__(self, node: VirtualNode, oracle: Oracle) -> None:
        self._node = node
        self._oracle = oracle
        self._ours: dict[str, Client] = {}
        self._theirs: dict[str, RedisClient] = {}
        self._owed: Counter[str] = Counter()
        oracle.ask([b"FLUSHALL"])

    def step(self, name: str, *lines: str) -> tuple[dict[str, Any], dict[str, Any]]:
        """Send commands in one chunk, and return each client's new replies, from IronKV and from Redis."""
        data = b"".join(encode(line.split()) for line in lines)
        if name not in self._ours:
            self._ours[name], self._theirs[name] = self._node.client(), RedisClient(self._oracle)
        self._theirs[name].raw(data)
        self._ours[name].raw(data)
        self._owed[name] += len(lines)
        return self._told()

    def waits(self, name: str) -> bool:
        """Return whether a client awaits replies."""
        return self._owed[name] > 0

    def leave(self, name: str) -> None:
        """Disconnect a client."""
        self._ours.pop(name).vanish()
        self._theirs.pop(name).close()
        del self._owed[name]
        self._node.cluster.settle()
        self._let_redis_settle()

    def wait(self, ms: float) -> tuple[dict[str, Any], dict[str, Any]]:
        """Let time pass on both sides, and return the new replies."""
        self._node.cluster.advance(ms)
        exchange(b"wait %f ms" % ms, lambda: time.sleep(ms / 1000))
        return self._told()

    def _told(self) -> tuple[dict[str, Any], dict[str, Any]]:
        self._node.cluster.settle()
        self._let_redis_settle()
        ours = {name: _plain(client.take()) for name, client in self._ours.items()}
        theirs = {name: _plain(client.take()) for name, client in self._theirs.items()}
        for name, replies in theirs.items():
            self._owed[name] -= len(replies)
        return ours, theirs

    def _let_redis_settle(self) -> None:
        """Wait until Redis has completed the effects of the last commands.

        Redis answers each PING in a later iteration of its event loop, so it has run all earlier commands by
        then. An unblocked client can unblock the next one, which takes further iterations.
        """
        for _ in range(TURNS):
            self._oracle.ask([b"PING"])

    def agree(self, name: str, *lines: str) -> None:
        ours, theirs = self.step(name, *lines)
        assert ours == theirs, f"{name}: {lines}\n  Redis   {theirs}\n  IronKV  {ours}"

    def close(self) -> None:
        for client in self._theirs.values():
            client.close()


def _plain(value: Any) -> Any:
    """Return a reply with its errors as text, so that errors within arrays can be compared."""
    if isinstance(value, list):
        return [_plain(each) for each in value]
    return f"-{value}" if isinstance(value, Exception) else value
