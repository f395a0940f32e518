"""Both ends of real connections between nodes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

from ironkv.raft.messages import Message, Vote
from ironkv.replication.peers import identity, wire
from ironkv.replication.peers.events import LinkEvents
from ironkv.replication.peers.links import Links
from ironkv.testing import free_ports

TIMEOUT_S = 30.0
FRAME_MAX = 8 << 20


class End(LinkEvents):
    """Links of one node, with the events that they reported."""

    def __init__(self, name: str, ports: dict[str, int], cluster: str = "c", incarnation: int = 0) -> None:
        self.name = name
        self.port = ports[name]
        self.mail: list[tuple[str, Message]] = []
        self.ups: list[str] = []
        self.downs: list[str] = []
        self.incarnations: dict[str, int] = {}
        self.reset: list[str] = []
        self.links = Links(
            identity.Identity(cluster, name, incarnation=incarnation),
            {peer: ("127.0.0.1", port) for peer, port in ports.items() if peer != name},
            FRAME_MAX,
            self,
        )

    def on_raft_messages(self, peer: str, frame: wire.RaftMessages) -> None:
        self.mail += [(peer, message) for message in frame.messages]

    def on_connect(self, peer: str) -> None:
        self.ups.append(peer)

    def on_disconnect(self, peer: str) -> None:
        self.downs.append(peer)

    def on_incarnation(self, peer: str, incarnation: int) -> None:
        if peer in self.incarnations:
            self.reset.append(peer)
        self.incarnations[peer] = incarnation

    async def start(self) -> End:
        await self.links.listen("127.0.0.1", self.port)
        self.links.dial()
        return self

    def say(self, to: str, term: int = 1) -> None:
        self.links.send([Vote(self.name, to, term, 0, 0, False)], 0.0)


async def until(reached: Callable[[], Any], what: str) -> None:
    async with asyncio.timeout(TIMEOUT_S):
        while not reached():  # noqa: ASYNC110  (the condition has no event)
            await asyncio.sleep(0.005)
    assert reached(), what


@asynccontextmanager
async def ends(*names: str, clusters: dict[str, str] | None = None) -> AsyncIterator[list[End]]:
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    made = [End(name, ports, (clusters or {}).get(name, "c")) for name in names]
    try:
        for end in made:
            await end.start()
        yield made
    finally:
        for end in made:
            await end.links.close()
        await asyncio.sleep(0)


def run(test: Callable[[], Awaitable[None]]) -> None:
    async def and_tidy_up() -> None:
        await test()
        for _ in range(10):  # the loop reports closed transports
            await asyncio.sleep(0)

    asyncio.run(and_tidy_up())


@asynccontextmanager
async def before_b() -> AsyncIterator[End]:
    """Yield node "a" of a cluster in which the test plays "b"."""
    a = End("a", dict(zip("ab", free_ports(2), strict=True)))
    await a.links.listen("127.0.0.1", a.port)
    try:
        yield a
    finally:
        await a.links.close()
        await asyncio.sleep(0)
