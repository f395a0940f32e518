"""Workers whose connections end as with TCP, at a virtual proxy or node."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import hiredis

from ironkv.admin.client.connection import encode
from ironkv.proxy.client.client import ProxyClient
from ironkv.server.connection import Connection
from tests.support.sockets import End, joined
from tests.support.virtual_cluster import Cluster, Error
from tests.support.virtual_proxy import VirtualProxy

WAYS = ("proxy", "follower", "leader")
NODE_OF_WAY = {"follower": "node1", "leader": "node2"}


class Site:
    """A cluster that node2 leads, its proxy, and the way by which workers connect."""

    def __init__(self, cluster: Cluster, way: str) -> None:
        self.cluster = cluster
        self.way = way
        cluster.elect("node2")
        self.proxy = VirtualProxy(cluster)

    def ask(self, *commands: str) -> list[Any]:
        """Send requests to the present leader."""
        return self.cluster.leader().client().ask(*commands)

    def jobs(self, key: str = "jobs") -> list[bytes]:
        """Return a list after every return has had its time."""
        self.cluster.advance(500)
        return self.ask(f"LRANGE {key} 0 -1")[0]

    def worker(self, *setup: str, way: str = "") -> Worker:
        """Connect a worker whose proxy or follower has its session."""
        worker = Worker(self, way or self.way)
        worker.send("INCR started", *setup)
        self.cluster.advance(100)
        assert len(worker.take()) == 1 + len(setup)
        return worker

    @contextmanager
    def commits_held(self) -> Iterator[None]:
        """Log the writes of the block, and commit them only at its end."""
        leader = self.cluster.leader().id
        self.cluster.automatic_disk = False
        self.cluster.nodes[leader].finish()
        yield
        self.cluster.automatic_disk = True
        self.cluster.settle()

    def pop_in_flight(self, request: str, *meanwhile: str) -> None:
        """Let a worker close its socket while its pop is in the log. `meanwhile` is logged behind the pop."""
        worker = self.worker()
        other = self.cluster.leader().client()
        with self.commits_held():
            worker.send(request).close()
            for each in meanwhile:
                other.ask(each)
        assert not any(str(reply).startswith("-") for reply in other.take())


class Worker(asyncio.Protocol):
    """A client that can close, half-close or reset its connection."""

    def __init__(self, site: Site, way: str) -> None:
        self._cluster = site.cluster
        self._reader = hiredis.Reader(replyError=Error, notEnoughData=...)
        self.received = bytearray()
        self.end: Any = End(self, site.proxy.post)
        if way == "proxy":
            self.theirs: Any = End(ProxyClient(site.proxy.proxy).socket, site.proxy.post)
        else:
            node = site.cluster.nodes[NODE_OF_WAY[way]]
            self.theirs = End(Connection(node.server), node.loop.call_soon)
        joined(self.end, self.theirs)
        self.theirs.protocol.connection_made(self.theirs)
        self._cluster.settle()

    def data_received(self, data: bytes) -> None:
        self.received += data
        self._reader.feed(data)

    def send(self, *commands: str) -> Worker:
        self.received.clear()
        self.end.write(b"".join(encode(command.split()) for command in commands))
        self._cluster.settle()
        return self

    def take(self) -> list[Any]:
        return [f"-{each}" if isinstance(each, Error) else each for each in iter(self._reader.gets, ...)]

    def half_close(self) -> Worker:
        self.end.write_eof()
        self._cluster.settle()
        return self

    def close(self) -> None:
        """Close the socket. The other side sees EOF, and a reset only after it has written."""
        self.end.write_eof()
        self.end.is_open = False
        self._cluster.settle()

    def reset(self) -> None:
        self.end.is_open = False
        self.theirs.reset(ConnectionResetError())
        self._cluster.settle()
