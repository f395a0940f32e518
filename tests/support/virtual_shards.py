"""Several clusters of virtual nodes (`virtual_cluster`) with one clock, as the shards of one cluster."""

from collections import deque
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from ironkv.modules.shards.node import directory
from ironkv.modules.shards.node.messages import Envelope, decode_envelope
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.replication.peers.connections import Address
from ironkv.replication.peers.links import Links
from ironkv.replication.peers.wire import WireError
from tests.support.virtual_cluster import STARTED_MS, Client, Cluster, VirtualClock, VirtualNode


class Shard(Cluster):
    """Cluster whose time and events are those of all shards."""

    def __init__(self, shards: Shards, number: int, size: int, **more: Any) -> None:
        self._shards = shards
        now = shards.now
        super().__init__(shards.path / str(number), size, on_follower_write="redirect", **more)
        self.path.mkdir()
        self.is_shard = True
        self.now = now
        self.clock = shards.clock
        self._events = shards.events
        self._order = shards.order
        self.name = f"shard{number}"
        self.first_port = 7000 + 10 * number
        self.token = self.name.encode().ljust(16, b".")

    @property
    def now(self) -> float:
        return self._shards.now

    @now.setter
    def now(self, now: float) -> None:
        self._shards.now = now

    def settle(self) -> Cluster:
        self._shards.settle()
        return self

    @property
    def sharding(self) -> Sharding:
        """State of the leader."""
        sharding = self.leader().keyspace.tables.sharding
        assert sharding is not None
        return sharding

    def client(self) -> Client:
        return self.leader().client()

    def ask(self, *commands: str | bytes) -> list[Any]:
        return self.client().ask(*commands)


class Shards:
    """Shards, and the messages between them. `passes` decides which of these arrive; the others are lost."""

    def __init__(self, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.path = path
        self.now = STARTED_MS
        self.events: list[tuple[float, int, Callable[[], Any]]] = []
        self.order = count()
        self.all: list[Shard] = []
        self.passes: Callable[[Envelope, Shard], bool] = lambda envelope, to: True
        self.is_backlogged = False
        """Whether the links between the shards hold up publishers."""
        self._messages: deque[tuple[Address, bytes]] = deque()
        self.clock = VirtualClock(lambda: self.now)
        monkeypatch.setattr(directory, "ShardLinks", self._links)

    def _links(self, links: Links) -> Shards:
        return self

    def expect(self, nodes: int, clients: int) -> None:
        """Do nothing, because these links need no file descriptors."""

    def send(self, node: str, address: Address, data: bytes, *, is_published: bool = False) -> None:
        self._messages.append((address, data))

    def has_backlog(self) -> bool:
        return self.is_backlogged

    def start(self, size: int = 3, level: int = 0, **more: Any) -> Shard:
        """Start a cluster that is no shard yet. With `level`, its nodes run another version."""
        shard = Shard(self, len(self.all) + 1, size, **more)
        self.all.append(shard)
        if level:
            shard.levels = dict.fromkeys(shard.names, level)
        shard.boot().elect()
        self.advance(300)
        return shard

    def add(self, size: int = 3, **more: Any) -> Shard:
        """Start a cluster, and make it the first shard or a further one."""
        return self.join(self.start(size, **more))

    def join(self, shard: Shard) -> Shard:
        """Make a running cluster the first shard or a further one."""
        first = self.all[0]
        name = shard.name.encode()
        if shard is first:
            assert first.ask(b"SHARDS INIT %b %b" % (name, shard.token)) == [b"OK"]
        else:
            assert (
                shard.client().call(b"SHARDS", b"JOIN", name, shard.token, *first.ask("SHARDS MAP")) == b"OK"
            )
            assert first.ask(b"SHARDS ADD %b %b" % (name, shard.token)) == [b"OK"]
        self.advance(200)
        return shard

    def move(self, slots: str, target: Shard) -> None:
        """Move slots, and wait until all shards know it."""
        assert type(self.all[0].ask(f"SHARDS MOVE {target.name} {slots}")[0]) is list
        self.wait_for_moves()

    def wait_for_moves(self) -> None:
        for _ in range(200):
            self.advance(100)
            maps = [shard.sharding.map for shard in self.all if shard.nodes]
            if not maps[0].moves and all(each == maps[0] for each in maps):
                return
        raise AssertionError(f"the moves do not end: {self.all[0].ask('SHARDS STATUS')}")

    def advance(self, ms: float) -> None:
        self.all[0].advance(ms)

    def settle(self) -> None:
        while True:
            for shard in self.all:
                Cluster.settle(shard)
            if self._messages:
                self._deliver(*self._messages.popleft())
            elif not (self.events and self.events[0][0] <= self.now) and not any(map(_is_busy, self.all)):
                return

    def _deliver(self, address: Address, data: bytes) -> None:
        number, position = divmod(address[1] - 8000, 10)
        shard = self.all[number - 1]
        node = shard.nodes.get(shard.names[position])
        if node is not None and self.passes(decode_envelope(data), shard):
            node.do(lambda: _receive(node, data))

    def close(self) -> None:
        for shard in self.all:
            for node in shard.nodes.values():
                node.close()


def _is_busy(shard: Shard) -> bool:
    """Return whether the events of another shard's turn have left work for this one."""
    running = {name for name, node in shard.nodes.items() if not node.paused}
    has_frames = any(
        frames and pair not in shard.cut and pair[1] in running for pair, frames in shard.wires.items()
    )
    return has_frames or (shard.automatic_disk and any(shard.nodes[name].writing for name in running))


def _receive(node: VirtualNode, data: bytes) -> None:
    if node.links.shards is not None:
        try:
            node.links.shards.receive(data)
        except WireError:  # a real node closes the connection
            return
