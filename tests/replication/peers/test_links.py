"""Links between nodes over real sockets: reconnects, unknown callers, and peers that do not read."""

import asyncio
import contextlib
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from ironkv.raft.messages import Append, Entry, EntryKind, Vote
from ironkv.replication.peers import connections, identity, peer_link, wire
from ironkv.testing import free_ports
from tests.support.name_server import NameServer
from tests.support.peer_links import FRAME_MAX, TIMEOUT_S, End, before_b, ends, run, until


@pytest.mark.system
def test_messages_go_both_ways() -> None:
    async def test() -> None:
        async with ends("a", "b", "c") as (a, b, c):
            await until(lambda: all(len(end.ups) == 2 for end in (a, b, c)), "all are connected")
            a.say("b", 1), b.say("a", 2), c.say("a", 3)
            await until(lambda: len(a.mail) == 2 and b.mail, "mail comes")
            assert b.mail == [("a", Vote("a", "b", 1, 0, 0, False))]
            assert {(peer, message.term) for peer, message in a.mail} == {("b", 2), ("c", 3)}
            assert a.links.online("b")

    run(test)


@pytest.mark.system
@pytest.mark.parametrize("is_stuck", [False, True])
def test_undelivered_data_is_discarded_only_if_it_is_stuck(is_stuck: bool) -> None:
    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups, "a is connected")
            a.say("b")
            await until(lambda: b.mail, "the link carries messages")
            sending = a.links._dialled["b"].transport
            receiving = b.links._sending_link("a")
            assert receiving is not None
            receiving.transport.pause_reading()
            append = Append("a", "b", 1, 0, 0, 0, 1, (Entry(1, 1, EntryKind.BATCH, bytes(1_000)),))
            a.say("b")
            sent = 2
            while is_stuck and not sending.get_write_buffer_size():  # fill the buffers of both kernels
                a.links.send([append], 0.0)
                sent += 1
            a.links.discard_undelivered("b")
            await asyncio.sleep(0)  # the event loop closes the socket
            receiving.transport.resume_reading()
            await until(lambda: b.downs or len(b.mail) == sent, "b has read all that it gets")
            if is_stuck:
                assert len(b.mail) < sent - 1, "without a reset, only the last message would be missing"
            else:
                assert (len(b.mail), a.downs) == (sent, [])

    run(test)


@pytest.mark.system
@pytest.mark.parametrize("peer", ["running", "down", "silent", "removed"])
def test_publishers_wait_for_the_first_attempt_to_connect(peer: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_link, "HELLO_S", 2 * TIMEOUT_S)
    if peer != "silent":  # only a silent peer may need the deadline
        monkeypatch.setattr(connections, "FIRST_CONNECT_S", 2 * TIMEOUT_S)

    async def test() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        a = End("a", ports)
        b = End("b", ports)
        async with contextlib.AsyncExitStack() as running:
            running.push_async_callback(a.links.close)
            if peer == "running":
                running.push_async_callback(b.links.close)
                await b.start()
            elif peer == "silent":
                running.enter_context(socket.create_server(("127.0.0.1", b.port)))
            await a.start()
            assert a.links.has_backlog()
            if peer == "removed":
                a.links.set_peers({}, {})
            await until(lambda: not a.links.has_backlog(), "publishers no longer wait")
            assert a.links.online("b") == (peer == "running")

    run(test)


@pytest.mark.system
def test_messages_are_dropped_if_their_frame_gets_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    def lack(*arguments: object) -> bytes:
        raise MemoryError

    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "both are connected")
            with monkeypatch.context() as patch:
                patch.setattr(wire, "raft_messages", lack)
                a.say("b", 1)
            a.say("b", 2)
            await until(lambda: b.mail, "mail comes")
            assert [message.term for _, message in b.mail] == [2]

    run(test)


@pytest.mark.system
def test_a_peer_with_the_same_feature_level_can_run_another_version() -> None:
    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "connected")
            assert not a.links.identity.runs_other_version("b")
            await b.links.close()
            b.links.identity.build = 5
            await b.start()
            await until(lambda: a.links.identity.runs_other_version("b"), "the hello shows the build")

    run(test)


@pytest.mark.system
def test_a_restarted_peer_is_reconnected() -> None:
    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "connected")
            await b.links.close()
            await until(lambda: "b" in a.downs, "the loss is reported")
            await until(lambda: not a.links.online("b"), "nothing is sent any more")
            a.say("b")
            ups = len(a.ups)
            b.links.identity.feature_level = 8  # it was upgraded
            await b.start()
            await until(lambda: len(a.ups) > ups, "connected again")
            assert a.links.identity.feature_levels == {"b": 8}
            a.say("b", 5)
            await until(lambda: b.mail, "mail comes")
            assert b.mail == [("a", Vote("a", "b", 5, 0, 0, False))], "and not what was sent meanwhile"

    run(test)


@pytest.mark.system
def test_a_peer_is_dialled_again_after_its_host_could_not_be_looked_up() -> None:
    async def test() -> None:
        async with named_peer("localhost") as (a, _):
            no_thread = RuntimeError("can't start new thread")
            with mock.patch("_thread.start_new_thread", side_effect=no_thread) as start:
                a.links.dial()
                await until(lambda: start.called, "the lookup fails")
            await until(lambda: a.ups, "connected")

    run(test)


@asynccontextmanager
async def named_peer(host: str) -> AsyncIterator[tuple[End, End]]:
    """Yield a, which knows b by this name and does not dial yet, and b, which listens at 127.0.0.1."""
    ports = dict(zip("ab", free_ports(2), strict=True))
    a = End("a", ports)
    b = End("b", ports)
    a.links.peers = {"b": (host, b.port)}
    await b.links.listen("127.0.0.1", b.port)
    try:
        yield a, b
    finally:
        await a.links.close()
        await b.links.close()


@pytest.mark.system
def test_the_reason_of_each_failed_attempt_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch, b=["127.0.0.2"])
    dns.is_down = True

    async def test() -> None:
        async with named_peer("b.test") as (a, b):

            def reason() -> str:
                failure = a.links.failures.recent().get("b")
                return "" if failure is None else failure.text

            b.links.identity.cluster = "another"
            a.links.dial()
            await until(lambda: "cannot resolve b.test: Temporary failure" in a.links.obstacle(), "lookup")
            dns.is_down = False
            await until(lambda: "Connection refused" in reason(), "connection")
            assert not a.links.obstacle(), "a peer that is down needs no explanation"
            dns.records["b.test"] = ["127.0.0.1"]
            await until(lambda: "during the handshake" in reason(), "handshake")
            b.links.identity.cluster = "c"
            await until(lambda: a.ups, "connected")
            assert not a.links.failures.recent()

    run(test)


@pytest.mark.system
def test_a_lookup_may_take_longer_than_the_hello(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        async with named_peer("b.test") as (a, _):
            a.links.dial()
            await until(lambda: a.ups, "connected")

    monkeypatch.setattr(peer_link, "HELLO_S", 0.2)
    NameServer(monkeypatch, b=["127.0.0.1"]).delay_s = 0.3
    run(test)


@pytest.mark.system
def test_without_dns_only_the_known_peer_is_accepted_at_its_last_address(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    dns = NameServer(monkeypatch, b=["127.0.0.1"])

    async def test() -> None:
        async with named_peer("b.test") as (a, b):
            a.links.dial()
            await until(lambda: a.ups, "connected")
            dns.is_down = True
            await asyncio.sleep(0.25)
            await b.links.close()
            await b.links.listen("127.0.0.1", b.port)
            await until(lambda: len(a.ups) == 2, "the restarted peer is found")

            await b.links.close()
            b.links.identity.incarnation = 7
            await b.links.listen("127.0.0.1", b.port)
            await until(lambda: "DNS has not confirmed" in caplog.text, "a stranger is rejected")
            assert not a.reset

            dns.is_down = False
            await until(lambda: a.reset, "DNS confirms that it is the peer, with a new directory")

    run(test)


async def _speaker(end: End, incarnation: int) -> asyncio.StreamWriter:
    """Connect as an incarnation of "b" and return the writer."""
    reader, writer = await asyncio.open_connection("127.0.0.1", end.port)
    writer.write(wire.hello("c", "b", incarnation))
    await reader.readexactly(len(wire.hello("c", "a")))
    return writer


def _vote(term: int) -> bytes:
    return wire.raft_messages(wire.plain([Vote("b", "a", term, 0, 0, False)]), 0, 0)


@pytest.mark.system
def test_messages_of_an_older_incarnation_are_ignored() -> None:
    async def test() -> None:
        async with before_b() as a:
            old = await _speaker(a, 1)
            also_old = await _speaker(a, 1)
            old.write(_vote(1))
            await until(lambda: a.mail, "the first life is heard")
            assert a.reset == [], "a second connection is no second life"
            new = await _speaker(a, 2)
            assert a.reset == ["b"]
            for writer in (old, also_old):
                writer.write(_vote(7))
            new.write(_vote(2))
            await until(lambda: len(a.mail) == 2, "the second life is heard")
            await until(lambda: len(a.links._accepted) == 1, "the older connections are cut")
            assert [message.term for _, message in a.mail] == [1, 2]
            assert a.downs == [], "that an older life ended is no news of this one"
            for writer in (old, also_old, new):
                writer.close()

    run(test)


@pytest.mark.system
@pytest.mark.parametrize("is_end_noticed_first", [True, False])
def test_a_loss_is_reported_before_the_first_message_of_the_next_connection(
    is_end_noticed_first: bool,
) -> None:
    """The peer may have sent into the old connection until now, and knows of no loss after this moment."""

    async def test() -> None:
        async with before_b() as a:
            old = await _speaker(a, 1)
            old.write(_vote(1))
            await until(lambda: a.mail, "the old connection carries")
            if is_end_noticed_first:
                old.close()
                await until(lambda: a.downs, "its end is reported")
            messages_at_loss: list[int] = []
            a.on_disconnect = lambda peer: messages_at_loss.append(len(a.mail))  # type: ignore[method-assign]
            new = await _speaker(a, 1)
            new.write(_vote(2))
            await until(lambda: len(a.mail) == 2, "the new connection carries")
            old.close()
            await until(lambda: len(a.links._accepted) == 1, "the old connection has ended")
            assert messages_at_loss == [1]
            new.close()
            await until(lambda: messages_at_loss == [1, 2], "the end of the new connection is reported")

    run(test)


@pytest.mark.system
def test_unread_messages_of_an_older_incarnation_are_ignored() -> None:
    """A suspended process resumes and reads what both incarnations have sent."""

    async def test() -> None:
        async with before_b() as a:
            first = await _speaker(a, 1)
            (link,) = a.links._accepted
            second = await _speaker(a, 2)
            link.data_received(_vote(7))
            assert a.mail == []
            first.close(), second.close()

    run(test)


@pytest.mark.smoke
def test_an_older_incarnation_cannot_reconnect_for_a_while() -> None:
    async def test() -> None:
        async with before_b() as a:
            first = await _speaker(a, 1)
            second = await _speaker(a, 2)
            reader, again = await asyncio.open_connection("127.0.0.1", a.port)
            again.write(wire.hello("c", "b", 1) + _vote(9))
            assert await reader.read() == b""
            assert a.mail == []
            assert any("a newer one has replaced" in told for told in a.links.identity._logged_rejections)
            a.links.identity._stale_incarnations["b", 1] -= (
                identity.STALE_INCARNATION_S
            )  # that time has passed
            third = await _speaker(a, 1)
            assert a.reset == ["b", "b"], "should we have met the two in the wrong order, it heals"
            for writer in (first, second, again, third):
                writer.close()

    run(test)


@pytest.mark.system
def test_a_peer_with_a_new_directory_is_reconnected() -> None:
    async def test() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        a = await End("a", ports, incarnation=1).start()
        b = await End("b", ports, incarnation=2).start()
        await until(lambda: a.ups and b.ups, "connected")
        await b.links.close()
        b = await End("b", ports, incarnation=3).start()
        await until(lambda: a.reset == ["b"] and a.links.online("b") and b.ups, "it is known as another")
        await until(lambda: "b" in a.downs, "and the end of the old one was told")
        a.say("b", 5), b.say("a", 6)
        await until(lambda: a.mail and b.mail, "mail goes both ways")
        assert b.reset == []
        a.links.identity._stale_incarnations["b", 2] -= identity.STALE_INCARNATION_S  # that time has passed
        with pytest.raises(wire.WireError, match="a newer one has replaced"):
            a.links.on_hello("b", 2)  # the replaced machine has booted again
        await a.links.close()
        await b.links.close()

    run(test)


@pytest.mark.system
@pytest.mark.parametrize(
    "noise",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"*1\r\n$4\r\nPING\r\n",
        b"\x00" * 64,
        b"\xff" * 64,
        struct.pack(">II", (1 << 32) - 1, 0),
        wire.raft_messages([], 0, 0),
        wire.busy_heartbeat(1 << 40),
        wire.hello("other", "b"),
        wire.hello("c", "a", 99),
        wire.hello("c", "a"),
        wire._frame((0, 1, "c", "b")),
        wire._frame((0, wire.VERSION, "c", "b")),
        wire._frame((0, wire.VERSION, "c", "b", -1)),
        wire._frame((7, 1)),
        wire.hello("c", "b") + b"\x00" * 64,
        wire.hello("c", "b") + wire.hello("c", "b"),
        wire.hello("c", "b") + struct.pack(">II", FRAME_MAX + 1, 0),
        wire.hello("c", "b") + wire.raft_messages([], 0, 0)[:-1] + b"\xff",
    ],
    ids=range(18),
)
def test_malformed_data_closes_only_its_own_connection(noise: bytes) -> None:
    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "connected")
            reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
            writer.write(noise)
            async with asyncio.timeout(TIMEOUT_S):
                try:
                    said = await reader.read()
                except ConnectionResetError:
                    said = b""
            writer.close()
            assert said in (b"", wire.hello("c", "a"))
            b.say("a", 3)
            await until(lambda: a.mail, "the others go on")
            assert a.mail == [("b", Vote("b", "a", 3, 0, 0, False))]
            assert b.links.online("a")

    run(test)


@pytest.mark.system
def test_an_unknown_node_is_answered_on_its_own_connection() -> None:
    """The caller may be a leader that this log does not name yet. Once it is a member, this node dials it."""

    async def test() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        a = End("a", {"a": ports["a"]})
        b = End("b", ports)
        for end in (a, b):
            await end.start()
        try:
            await until(lambda: b.ups, "b has called")
            a.say("b", 1)
            b.say("a", 2)
            await until(lambda: a.mail and a.links.online("b"), "it is known by its mail")
            a.say("b", 3)
            await until(lambda: b.mail, "it is answered")
            assert b.mail == [("a", Vote("a", "b", 3, 0, 0, False))], "before, nobody could be told"
            a.links.set_peers({"b": ("127.0.0.1", ports["b"])}, {})
            await until(lambda: len(a.ups) == 2, "it is dialled")
            a.links.set_peers({}, {})
            await until(lambda: not a.links._dialled, "it is left")
            b.links.set_peers({}, {})
            await until(lambda: not a.links.online("b"), "it has gone")
        finally:
            for end in (a, b):
                await end.links.close()
            await asyncio.sleep(0)

    run(test)


@pytest.mark.system
def test_a_leader_that_an_old_snapshot_does_not_name_is_still_answered() -> None:
    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "both are connected")
            b.say("a", 1)
            await until(lambda: a.mail, "mail comes")
            a.links.set_peers({}, {})
            await until(lambda: not a.links.online("b"), "it is left")
            b.say("a", 2)
            await until(lambda: len(a.mail) == 2, "more mail comes")
            assert a.links.online("b")
            a.say("b", 3)
            await until(lambda: b.mail, "it is answered")

    run(test)


@pytest.mark.system
def test_connections_of_unknown_nodes_are_limited() -> None:
    async def test() -> None:
        async with ends("a") as (a,):
            calls = []
            for number in range(connections.INBOUND_MAX + 4):
                reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
                vote = Vote(f"g{number}", "a", 1, 0, 0, False)
                writer.write(
                    wire.hello("c", f"g{number}", number) + wire.raft_messages(wire.plain([vote]), 0, 0)
                )
                calls.append((reader, writer))
                if number < connections.INBOUND_MAX:
                    await until(lambda number=number: len(a.links._inbound) == number + 1, "it is taken in")
            for reader, _ in calls[connections.INBOUND_MAX :]:
                async with asyncio.timeout(TIMEOUT_S):
                    with contextlib.suppress(ConnectionResetError):
                        assert await reader.read() == b""
            assert len(a.mail) == connections.INBOUND_MAX
            for _, writer in calls:
                writer.close()
            await until(lambda: not a.links._inbound, "all are forgotten")

    run(test)


@pytest.mark.system
def test_a_connection_without_hello_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_link, "HELLO_S", 0.1)

    async def test() -> None:
        async with ends("a") as (a,):
            reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
            writer.write(wire.hello("c", "b")[:-1])
            async with asyncio.timeout(TIMEOUT_S):
                try:
                    assert await reader.read() == b""
                except ConnectionResetError:
                    pass
            writer.close()
            await until(lambda: not a.links._accepted, "it is forgotten")
            assert a.downs == []

    run(test)


@pytest.mark.system
def test_unidentified_connections_cost_little_memory() -> None:
    """A frame before hello may announce at most 512 bytes, and the node buffers no more."""

    async def test() -> None:
        async with ends("a") as (a,):
            sockets = [await asyncio.open_connection("127.0.0.1", a.port) for _ in range(50)]
            for _, writer in sockets:
                writer.write(wire.HEAD.pack(512, 0) + bytes(500))
            await until(lambda: len(a.links._accepted) == 50, "all are accepted")
            await until(
                lambda: all(len(li._frames._buffer) == 508 for li in a.links._accepted), "all is read"
            )
            for _, writer in sockets:
                writer.close()
            await until(lambda: not a.links._accepted, "all are forgotten")

    run(test)


@pytest.mark.system
def test_another_node_at_the_address_of_a_peer_is_refused() -> None:
    async def test() -> None:
        ports = dict(zip("abc", free_ports(3), strict=True))
        a = End("a", ports)
        swapped = End("c", ports | {"c": ports["b"]})
        await a.start()
        await swapped.links.listen("127.0.0.1", ports["b"])
        await until(lambda: a.links.identity._logged_rejections, "it is told")
        assert any("answered at the address of 'b'" in told for told in a.links.identity._logged_rejections)
        assert not a.links.online("b")
        assert a.ups == []
        await a.links.close()
        await swapped.links.close()

    run(test)


@pytest.mark.system
def test_garbage_does_not_hide_later_rejections(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(identity, "REJECTIONS_MAX", 2)

    async def send(port: int, data: bytes) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(data)
        with contextlib.suppress(ConnectionResetError), contextlib.closing(writer):
            await asyncio.wait_for(reader.read(), TIMEOUT_S)

    async def test() -> None:
        async with ends("a") as (a,):
            for size in range(1_000, 1_005):
                await send(a.port, wire.HEAD.pack(size, 0))
            await send(a.port, wire.hello("other", "b"))
            assert caplog.text.count("rejected") == 2
            assert "check cluster.name" in caplog.text

            await send(a.port, wire.hello("c", "a"))
            assert "the same id" not in caplog.text
            a.links.identity._forget_rejections_at = 0.0
            await send(a.port, wire.hello("c", "a"))
            assert "the same id" in caplog.text

    run(test)


@pytest.mark.system
def test_a_node_of_another_cluster_is_refused() -> None:
    async def test() -> None:
        async with ends("a", "b", clusters={"b": "d"}) as (a, b):
            await until(
                lambda: a.links.identity._logged_rejections and b.links.identity._logged_rejections,
                "both say why",
            )
            assert a.ups == b.ups == []

    run(test)


@pytest.mark.system
def test_a_peer_that_does_not_read_costs_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_link, "QUEUED_MAX", 1 << 20)

    async def test() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        a = End("a", ports)
        sleeper = await asyncio.start_server(_greet_and_sleep, "127.0.0.1", ports["b"], limit=1024)
        await a.start()
        await until(lambda: a.ups, "connected")
        big = Append("a", "b", 1, 0, 0, 0, 1, (Entry(1, 1, EntryKind.BATCH, bytes(100_000)),))
        link = a.links._dialled["b"]
        for _ in range(1000):
            a.links.send([big], 0.0)
            await asyncio.sleep(0)
        assert 0 < link.transport.get_write_buffer_size() < (1 << 20) + 200_000
        await a.links.close()
        link.transport.abort()
        sleeper.close()

    run(test)


async def _greet_and_sleep(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(wire.hello("c", "b"))
    try:
        await asyncio.Event().wait()  # never reads
    finally:
        writer.close()


@pytest.mark.system
def test_dead_connections_time_out() -> None:
    """A cut cable does not close connections. TCP would retry for a quarter of an hour and deliver late."""

    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups and a.links._accepted and b.links._accepted, "connected")
            for link in [*a.links._dialled.values(), *a.links._accepted]:
                sock = link.transport.get_extra_info("socket")
                assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
                assert 0 < sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) <= 10_000
                assert 0 < sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) <= 10

    run(test)


def test_links_can_close_while_a_connection_is_made(monkeypatch: pytest.MonkeyPatch) -> None:
    """`asyncio.wait_for` of Python 3.11 ignores its cancellation if the awaited task has just ended."""

    async def test() -> None:
        a = End("a", {"a": 1, "b": 2})
        loop = asyncio.get_running_loop()
        dialling = asyncio.Event()
        connected = asyncio.Event()

        async def connect(make: Callable[[], Any], *_: object, **__: object) -> tuple[Any, Any]:
            dialling.set()
            await connected.wait()
            link = make()
            link.transport = SimpleNamespace(close=lambda: None)
            return link.transport, link

        monkeypatch.setattr(loop, "create_connection", connect)
        a.links.dial()
        await dialling.wait()
        connected.set()
        await asyncio.sleep(0)
        async with asyncio.timeout(TIMEOUT_S):
            await a.links.close()

    run(test)


@pytest.mark.system
def test_a_node_below_the_oldest_feature_level_is_refused(caplog: pytest.LogCaptureFixture) -> None:
    async def test() -> None:
        async with before_b() as a:
            reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
            writer.write(wire.hello("c", "b", 1, feature_level=6) + _vote(9))
            await until(lambda: "only feature level 6" in caplog.text, "the node is refused")
            await reader.read()
            writer.close()
            assert "upgrade-from-an-older-version" in caplog.text
            assert not a.mail

    run(test)
