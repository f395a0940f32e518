"""Links behind a relay, such as a sidecar proxy, which acknowledges bytes whether or not they arrive."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from ironkv.raft.messages import Append, Entry, EntryKind
from ironkv.replication.peers import connections, peer_link
from ironkv.system import failures
from ironkv.testing import free_ports
from tests.support.peer_links import End, ends, run, until

pytestmark = pytest.mark.system

CHECK_S = 0.1


@pytest.fixture(autouse=True)
def _quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "CHECK_S", CHECK_S)


class Relay:
    def __init__(self, port: int) -> None:
        self._port = port
        self.forgotten: set[int] = set()
        """Ports of the callers whose bytes are discarded."""
        self.pause_s = 0.0
        """Pause after each kilobyte."""
        self.has_small_mtu = False
        """Whether a connection carries nothing more once a full kilobyte has arrived at once."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        caller = writer.get_extra_info("peername")[1]

        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            with contextlib.closing(target), contextlib.suppress(OSError):
                while data := await source.read(1_000):
                    if self.has_small_mtu and len(data) == 1_000:
                        self.forgotten.add(caller)
                    if caller not in self.forgotten:
                        target.write(data)
                    await asyncio.sleep(self.pause_s)

        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    def forget(self, link: peer_link.PeerLink) -> None:
        self.forgotten.add(link.transport.get_extra_info("sockname")[1])


@contextlib.asynccontextmanager
async def relayed() -> AsyncIterator[tuple[End, End, Relay]]:
    """Yield two nodes, of which the first reaches the second through a relay."""
    a_port, b_port, relay_port = free_ports(3)
    relay = Relay(b_port)
    server = await asyncio.start_server(relay.serve, "127.0.0.1", relay_port)
    b = await End("b", {"a": a_port, "b": b_port}).start()
    a = await End("a", {"a": a_port, "b": relay_port}).start()
    try:
        await until(lambda: a.ups and a.links._probing and b.ups and b.links._probing, "all are connected")
        yield a, b, relay
    finally:
        server.close()
        await a.links.close()
        await b.links.close()


@pytest.mark.parametrize("forgets_probes", [False, True])
def test_a_silently_dead_link_is_named_and_replaced(forgets_probes: bool) -> None:
    async def test() -> None:
        async with relayed() as (a, b, relay):
            dead: list[str] = []
            b.links.events.on_dead_link = dead.append
            a.say("b")
            await until(lambda: b.mail, "the link carries messages")
            relay.forget(a.links._dialled["b"])
            if forgets_probes:
                relay.forget(a.links._probing["b"])
            await until(lambda: len(a.ups) == 2, "the link is replaced")
            assert "the link from a to b carries no data" in a.links.failures.recent()["link to b"].text
            a.say("b")
            await until(lambda: len(b.mail) == 2, "messages arrive again")
            assert dead == ["a"], "a leader must know that it gets no acknowledgements on such a link"

    run(test)


def test_a_link_counts_as_dead_until_it_carries_large_packets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a priority would hand the leadership back to the node behind a wrong MTU."""
    monkeypatch.setattr(failures, "KEPT_S", CHECK_S)

    async def test() -> None:
        async with relayed() as (a, b, relay):
            relay.has_small_mtu = True
            entry = Entry(1, 1, EntryKind.BATCH, bytes(3_000))
            a.links.send([Append("a", "b", 1, 0, 0, 0, 1, (entry,))], 0.0)
            await until(lambda: len(a.ups) == 2, "the link is replaced")
            await until(lambda: not a.links.failures.recent(), "the failure is no longer reported")
            assert a.links.has_dead_link("b")
            await until(lambda: len(relay.forgotten) >= 3, "two large probes are lost")
            assert a.links.has_dead_link("b")
            a.say("b")
            await until(lambda: b.mail, "small messages still arrive")
            relay.has_small_mtu = False
            await until(lambda: not a.links.has_dead_link("b"), "a large probe is answered")

    run(test)


def test_a_slow_link_is_not_dead() -> None:
    async def test() -> None:
        async with relayed() as (a, b, relay):
            relay.pause_s = CHECK_S / 5
            entry = Entry(1, 1, EntryKind.BATCH, bytes(80_000))
            a.links.send([Append("a", "b", 1, 0, 0, 0, 1, (entry,))], 0.0)
            await until(lambda: b.links.is_transferring, "the receiver sees that the entry advances")
            await until(lambda: b.mail or a.downs, "the entry arrives")
            assert not a.downs
            await until(lambda: not (a.links.is_transferring or b.links.is_transferring), "both are idle")

    run(test)


def test_a_leader_hears_only_of_followers_that_can_answer() -> None:
    """Otherwise a firewall that allows connections in only one direction would keep it in office."""

    async def test() -> None:
        async with ends("a", "b") as (a, b):
            heard: list[str] = []
            a.links.events.on_busy_heartbeat = lambda peer, term: heard.append(peer)
            await until(lambda: a.ups and b.ups, "both are connected")
            await asyncio.sleep(3 * CHECK_S)
            assert not heard, "b has no connection that carries messages"
            b.say("a")
            await until(lambda: heard, "the answers of b count")
            a.links.set_peers({}, {})
            await until(lambda: not a.links._dialled and not a.links._probing, "a cannot reach b")
            heard.clear()
            await asyncio.sleep(3 * CHECK_S)
            assert not heard, "b only sends probes"

    run(test)
