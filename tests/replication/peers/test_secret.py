"""Cluster secret: nodes that share it, nodes that do not, and unauthenticated connections."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from ironkv.replication.peers import connections, wire
from ironkv.replication.peers.secret import check_nonce, check_proof, nonce, proof
from ironkv.testing import free_ports
from tests.support.peer_links import TIMEOUT_S, End, run, until

SECRET = b"correct horse battery staple"


@asynccontextmanager
async def two(one: bytes, other: bytes, *, allow_insecure: bool = False) -> AsyncIterator[tuple[End, End]]:
    """Start two nodes. `|` separates a node's secret from its previous one."""
    ports = dict(zip("ab", free_ports(2), strict=True))
    ends = End("a", ports), End("b", ports)
    for end, secret in zip(ends, (one, other), strict=True):
        end.links.identity.secret, _, end.links.identity.previous_secret = secret.partition(b"|")
        end.links.identity.allow_insecure = allow_insecure
        await end.start()
    try:
        yield ends
    finally:
        for end in ends:
            await end.links.close()
        await asyncio.sleep(0)


@pytest.mark.system
def test_nodes_with_the_same_secret_connect() -> None:
    async def test() -> None:
        async with two(SECRET, SECRET) as (a, b):
            await until(lambda: a.ups and b.ups, "both are connected")
            a.say("b", 7)
            await until(lambda: b.mail, "mail comes")
            assert b.mail[0][0] == "a"

    run(test)


@pytest.mark.system
@pytest.mark.parametrize(
    ("one", "other", "complaint"),
    [
        (SECRET, SECRET + b"!", "its cluster.secret differs"),
        (b"new|old", b"third|fourth", "its cluster.secret differs"),
        (SECRET, b"", "it has no cluster.secret, this node has one"),
        (b"", SECRET, "it has a cluster.secret, this node has none"),
    ],
)
def test_nodes_with_different_secrets_do_not_connect(
    caplog: pytest.LogCaptureFixture, one: bytes, other: bytes, complaint: str
) -> None:
    async def test() -> None:
        async with two(one, other) as (a, b):
            await until(lambda: complaint in caplog.text, "it is told")
            for _ in range(3):  # the node tries again, but logs it once
                tries = a.links._links_made
                await until(lambda tries=tries: a.links._links_made > tries, "another try")
            assert not a.ups + b.ups
            assert not any(end.links.peers and end.links.identity._incarnations for end in (a, b))

    run(test)
    lines = [record.getMessage() for record in caplog.records]
    assert all(lines.count(line) <= 2 for line in lines), "once on each side"


@pytest.mark.system
@pytest.mark.parametrize(("other", "shared"), [(b"old", b"old"), (b"new|old", b"new"), (b"new", b"new")])
def test_node_with_two_secrets_connects_in_each_step_of_a_rotation(other: bytes, shared: bytes) -> None:
    async def test() -> None:
        async with two(b"new|old", other) as (a, b):
            await until(lambda: a.ups and b.ups, "both are connected")
            assert a.links.identity.proved == {"b": shared}

    run(test)


@pytest.mark.smoke
@pytest.mark.parametrize("one", [SECRET, b""])
@pytest.mark.parametrize("other", [SECRET, SECRET + b"!", b""])
def test_allow_insecure_connects_nodes_with_any_secrets(one: bytes, other: bytes) -> None:
    async def test() -> None:
        async with two(one, other, allow_insecure=True) as (a, b):
            await until(lambda: a.ups and b.ups, "both are connected")
            a.say("b", 7)
            b.say("a", 7)
            await until(lambda: a.mail and b.mail, "mail comes")

    run(test)


def test_a_proof_is_valid_for_one_connection_and_one_side() -> None:
    def hello(node: str) -> wire.Hello:
        return wire.Hello(wire.VERSION, "c", node, 1, nonce(SECRET))

    a = hello("a")
    b = hello("b")
    later = hello("b")
    given = proof([SECRET], dialled=True, dialler=a, acceptor=b)
    check_proof([SECRET], given, dialled=True, dialler=a, acceptor=b)
    for dialled, dialler, acceptor in ((False, a, b), (True, b, a), (True, a, later), (False, b, a)):
        with pytest.raises(wire.WireError):
            check_proof([SECRET], given, dialled=dialled, dialler=dialler, acceptor=acceptor)
    with pytest.raises(wire.WireError):
        check_nonce(SECRET, a, a._replace(node="b"))


@pytest.mark.system
def test_connections_without_a_valid_proof_are_closed(caplog: pytest.LogCaptureFixture) -> None:
    """Raft messages, heartbeats and wrong proofs before a valid proof end the connection. So do replays."""

    async def test() -> None:
        async with two(SECRET, SECRET) as (a, b):
            await until(lambda: a.ups and b.ups, "both are connected")
            heard: list[bytes] = []
            for frames in (
                wire.busy_heartbeat(9), wire.proof(b""), wire.raft_messages([], 0, 0), wire.hello("c", "b",
                0, bytes(16)) * 2,
                wire.hello("c", "b", 0, bytes(16)) + wire.busy_heartbeat(9),
                wire.hello("c", "b", 0, bytes(16)) + wire.proof(bytes(32)),
                wire.hello("c", "b", 0, bytes(15)), wire.hello("c", "b", 0, bytes(600)),
            ):  # fmt: skip
                reader, writer = await asyncio.open_connection("127.0.0.1", a.port)
                writer.write(frames)
                async with asyncio.timeout(TIMEOUT_S):
                    try:
                        heard.append(await reader.read())
                    except ConnectionResetError:
                        pass
                writer.close()
            assert SECRET not in b"".join(heard)
            assert not a.mail
            assert a.links.online("b")

    run(test)


@pytest.mark.system
def test_silent_connections_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new connection replaces the oldest silent one."""
    monkeypatch.setattr(connections, "UNIDENTIFIED_MAX", 3)

    async def test() -> None:
        async with two(SECRET, SECRET) as (a, b):
            await until(
                lambda: len(a.ups) + len(b.ups) == 2 and not a.links._unidentified, "both are connected"
            )
            quiet = [await asyncio.open_connection("127.0.0.1", a.port) for _ in range(9)]
            async with asyncio.timeout(TIMEOUT_S):
                for reader, _ in quiet[:6]:
                    assert await reader.read() == b""
            assert a.links.online("b")
            for _, writer in quiet:
                writer.close()

    run(test)


@pytest.mark.system
def test_probes_are_authenticated() -> None:
    async def test() -> None:
        async with two(SECRET, SECRET) as (a, b):
            heard: list[int] = []
            a.links.leads, b.links.events.on_busy_heartbeat = lambda: 3, lambda peer, term: heard.append(term)
            await until(lambda: a.links.is_busy("b") or heard, "the probe is heard")
            assert heard[0] == 3

    run(test)
