"""Links behind a relay, such as a sidecar proxy, which acknowledges bytes whether or not they arrive."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ironkv.raft.messages import Append, Entry, EntryKind
from ironkv.replication.peers import links, patience
from ironkv.system import failures
from ironkv.testing import free_ports
from tests.replication.peers.test_links import End, ends, run, until

pytestmark = pytest.mark.system

CHECK_S = 0.1


@pytest.fixture(autouse=True)
def _quick_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "CHECK_S", CHECK_S)


class Relay:
    def __init__(self, port: int) -> None:
        self._port = port
        self.forgotten: set[int] = set()
        """Ports of the callers whose bytes are discarded."""
        self.pause_s = 0.0
        """Pause after each kilobyte."""
        self.delay_s = 0.0
        """Time for which a queue holds all bytes."""
        self.has_small_mtu = False
        """Whether a connection carries nothing more once a full kilobyte has arrived at once."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        caller = writer.get_extra_info("peername")[1]

        def deliver(target: asyncio.StreamWriter, data: bytes) -> None:
            if not target.is_closing():
                target.write(data)

        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            with contextlib.closing(target), contextlib.suppress(OSError):
                while data := await source.read(1_000):
                    if self.has_small_mtu and len(data) == 1_000:
                        self.forgotten.add(caller)
                    if caller not in self.forgotten:
                        asyncio.get_running_loop().call_later(self.delay_s, deliver, target, data)
                    await asyncio.sleep(self.pause_s)

        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
        await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))

    def forget(self, link: links.PeerLink) -> None:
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


def test_the_limits_grow_for_a_link_with_a_long_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "HELLO_S", 5 * CHECK_S)
    monkeypatch.setattr(patience, "QUICK_S", CHECK_S)

    async def test() -> None:
        async with relayed() as (a, b, relay):
            b.say("a")
            relay.delay_s = 4 * CHECK_S
            a.links._dialled["b"].transport.abort()
            await until(lambda: len(a.ups) == 2, "a handshake is complete")
            a.say("b")
            await until(lambda: b.mail, "a message arrives")
            assert a.links._dialled["b"].stretch > 1
            relay.delay_s = 0.0
            monkeypatch.setattr(patience, "CALM_S", CHECK_S)
            a.links.patience.on_transfer("b")
            await until(lambda: a.links._dialled["b"].stretch == 1, "the limits are normal again")

    run(test)


def test_the_limits_are_normal_once_a_handshake_is_quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each partition would double the time that the next one needs to heal."""
    monkeypatch.setattr(patience, "QUICK_S", 60.0)

    async def test() -> None:
        async with relayed() as (a, _, _):
            a.links.patience.on_timeout("b", patience.FACTOR_MAX)
            a.links._dialled["b"].time_out("a partition")
            await until(lambda: len(a.ups) == 2, "the link is replaced")
            assert a.links.patience.factor("b") == 1

    run(test)


def test_a_dead_link_is_reported_before_its_grown_limit() -> None:
    async def test() -> None:
        async with relayed() as (a, _, relay):
            dead: list[str] = []
            a.links.events.on_dead_link = dead.append
            a.links.patience.on_timeout("b", patience.FACTOR_MAX)
            relay.forget(a.links._dialled["b"])
            await until(lambda: dead, "a leader could step down")
            assert not a.downs

    run(test)


@pytest.mark.parametrize("winner", [0, 3])
def test_the_first_attempt_to_connect_races_with_the_newest(
    monkeypatch: pytest.MonkeyPatch, winner: int
) -> None:
    """The first one wins on a slow link, and the newest after a partition."""
    monkeypatch.setattr(links, "HELLO_S", 0.01)

    async def test() -> None:
        attempts: list[asyncio.Future[Any]] = []
        failures: list[str] = []

        async def dial() -> Any:
            attempts.append(mine := asyncio.get_running_loop().create_future())
            if len(attempts) == 4:
                attempts[winner].set_result("link")
            return await mine

        link: object = await links._connect_first(dial, failures.append)
        assert link == "link"
        assert failures == ["timed out"] * 3
        assert sum(each.cancelled() for each in attempts) == 3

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
