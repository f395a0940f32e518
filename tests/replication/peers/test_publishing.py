"""Published messages between nodes: in order, at most once, and never in the way of Raft messages."""

import asyncio
import sys
from typing import Any

import pytest

from ironkv.raft.messages import Vote
from ironkv.replication.peers import backlog, wire
from ironkv.system.hangup import is_window_closed
from tests.support.peer_links import before_b, ends, run, until

pytestmark = pytest.mark.system

Message = tuple[bool, bytes, bytes]


def listen(end: Any, heard: list[Message]) -> None:
    end.links.events.on_published = lambda published: heard.extend(published.messages)


def test_each_frame_has_its_numbers() -> None:
    async def test() -> None:
        async with ends("a", "b", "c") as (a, b, c):
            await until(lambda: len(a.ups) == 2, "a is connected")
            heard: dict[str, list[wire.Published]] = {"b": [], "c": []}
            b.links.events.on_published = heard["b"].append
            c.links.events.on_published = heard["c"].append
            a.links.publish(wire.Published([], 77, 5))
            a.links.publish(wire.Published([(False, b"a", bytes(1 << 20))] * 2, 77, 5))
            await until(lambda: (len(heard["b"]), len(heard["c"])) == (3, 3), "all frames arrive")
            assert [each[1:] for each in heard["b"]] == [(77, 5), (77, 5), (77, 6)]
            assert heard["c"] == heard["b"]

    run(test)


def test_all_peers_get_all_messages_in_order() -> None:
    async def test() -> None:
        async with ends("a", "b", "c") as (a, b, c):
            await until(lambda: all(len(end.ups) == 2 for end in (a, b, c)), "all are connected")
            heard: dict[str, list[Message]] = {"b": [], "c": []}
            listen(b, heard["b"])
            listen(c, heard["c"])
            sent = [(n % 7 == 0, b"channel", b"%d" % n * (n % 50)) for n in range(3000)]
            sent[1000] = (False, b"large", bytes(3 << 20))
            for at in range(0, 3000, 100):
                a.links.publish(wire.Published(sent[at : at + 100], 77, 0))
            await until(lambda: all(len(each) == 3000 for each in heard.values()), "it arrives")
            assert heard == {"b": sent, "c": sent}
            assert a.links.missed == 0

    run(test)


def test_publishing_without_peers_misses_nothing() -> None:
    async def test() -> None:
        async with before_b() as a:
            a.links.publish(wire.Published([(False, b"a", b"b")], 77, 0))
            assert a.links.missed == 0

    run(test)


@pytest.mark.smoke
@pytest.mark.parametrize("stalls", [False, True])
def test_peer_misses_messages_only_after_it_has_stalled(
    monkeypatch: pytest.MonkeyPatch, stalls: bool
) -> None:
    monkeypatch.setattr(backlog, "STALLED_S", 0.2)

    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "connected")
            heard: list[Message] = []
            listen(b, heard)
            for accepted in b.links._accepted:
                accepted.transport.pause_reading()
            sent = [(False, b"%d" % number, bytes(6 << 20)) for number in range(5)]
            a.links.publish(wire.Published(sent, 77, 0))
            assert a.links.has_backlog()
            if stalls:
                await until(lambda: not a.links.has_backlog(), "publishers no longer wait")
                a.links.publish(wire.Published([(False, b"a", b"dropped")], 77, 5))
            a.say("b", 7)
            for accepted in b.links._accepted:
                accepted.transport.resume_reading()
            await until(lambda: b.mail, "Raft's message was not refused")
            assert not a.links.has_backlog()
            sent.append((False, b"a", b"last"))
            a.links.publish(wire.Published(sent[-1:], 77, 6))
            await until(lambda: len(heard) == len(sent), "the peer gets messages again")
            assert heard == sent
            assert a.links.missed == stalls

    run(test)


@pytest.mark.system
@pytest.mark.parametrize("is_standby", [False, True])
def test_a_single_voter_is_a_majority_without_its_slow_standby(
    monkeypatch: pytest.MonkeyPatch, is_standby: bool
) -> None:
    monkeypatch.setattr(backlog, "DELAY_MAX_S", 0.0)
    monkeypatch.setattr(backlog, "is_window_closed", lambda transport: False)

    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "connected")
            a.links.learners = frozenset({"b"} if is_standby else ())
            for accepted in b.links._accepted:
                accepted.transport.pause_reading()
            a.links.publish(wire.Published([(False, b"a", bytes(6 << 20))] * 3, 77, 0))
            assert a.links.has_backlog() is not is_standby
            a.links._dialled["b"].transport.abort()

    run(test)


@pytest.mark.system
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the receive window")
def test_the_window_is_closed_only_while_the_peer_does_not_read() -> None:
    async def test() -> None:
        async with ends("a", "b") as (a, b):
            await until(lambda: a.ups and b.ups, "connected")
            transport = a.links._dialled["b"].transport
            for accepted in b.links._accepted:
                accepted.transport.pause_reading()
            a.links.publish(wire.Published([(False, b"a", bytes(6 << 20))] * 3, 77, 0))
            await until(lambda: is_window_closed(transport), "the peer's kernel is full")
            for accepted in b.links._accepted:
                accepted.transport.resume_reading()
            await until(lambda: not is_window_closed(transport), "the peer reads again")

    run(test)


def test_messages_on_an_older_connection_are_dropped() -> None:
    """The peer has replaced the connection. Unread messages on the first one would be out of order."""

    async def test() -> None:
        async with before_b() as a:
            heard: list[Message] = []
            listen(a, heard)
            first, second = [await _speaker(a.port) for _ in range(2)]
            first.write(wire.published([(False, b"a", b"1")], 77, 0))
            await until(lambda: len(heard) == 1, "the first connection is heard")
            second.write(wire.published([(False, b"a", b"3")], 77, 0))
            await until(lambda: len(heard) == 2, "so is the second")
            first.write(wire.published([(False, b"a", b"2")], 77, 0))
            first.write(wire.raft_messages(wire.plain([Vote("b", "a", 1, 0, 0, False)]), 0, 0))
            await until(lambda: a.mail, "of Raft's messages none is refused for that")
            assert heard == [(False, b"a", b"1"), (False, b"a", b"3")]
            for writer in (first, second):
                writer.close()

    run(test)


def test_messages_of_unknown_nodes_are_dropped() -> None:
    async def test() -> None:
        async with before_b() as a:
            heard: list[Message] = []
            listen(a, heard)
            stranger = await _speaker(a.port, "stranger")
            member = await _speaker(a.port)
            stranger.write(wire.published([(False, b"a", b"1")], 77, 0))
            stranger.write(wire.raft_messages(wire.plain([Vote("stranger", "a", 1, 0, 0, False)]), 0, 0))
            await until(lambda: a.mail, "both frames have arrived")
            member.write(wire.published([(False, b"a", b"2")], 77, 0))
            await until(lambda: heard, "a member is heard")
            assert heard == [(False, b"a", b"2")]
            for writer in (stranger, member):
                writer.close()

    run(test)


async def _speaker(port: int, name: str = "b") -> asyncio.StreamWriter:
    """Connect as this node and return the writer."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(wire.hello("c", name))
    await reader.readexactly(len(wire.hello("c", "a")))
    return writer
