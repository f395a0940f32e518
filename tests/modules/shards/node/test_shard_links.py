"""Links between shards over real sockets, and the file descriptors that they take."""

import asyncio
import logging

import pytest

from ironkv.modules.shards.node import shard_links
from ironkv.modules.shards.node.shard_links import ShardLinks
from ironkv.replication.peers import peer_link
from ironkv.testing import free_ports
from tests.support.name_server import NameServer
from tests.support.peer_links import End, until
from tests.support.slot_moves import Inbox


async def exchange() -> list[bytes]:
    """Send a message to another shard, and return what has arrived there."""
    one, other = (End("n", {"n": port}, cluster=f"s{port}") for port in free_ports(2))
    one.links.shards = other.links.shards = inbox = Inbox()
    arrived = inbox.arrived
    await other.start()
    to_shards = ShardLinks(one.links)
    to_shards.send("n", ("127.0.0.1", other.port), b"hello")
    await until(lambda: arrived or not to_shards._to, "the message arrives, or its connection ends")
    await to_shards.close()
    await other.links.close()
    return arrived


@pytest.mark.system
def test_message_reaches_a_node_of_another_cluster_name() -> None:
    assert asyncio.run(exchange()) == [b"hello"]


@pytest.mark.system
def test_node_that_was_never_dialled_is_reached_without_dns(monkeypatch: pytest.MonkeyPatch) -> None:
    dns = NameServer(monkeypatch, other=["127.0.0.1"])
    monkeypatch.setattr(Inbox, "hosts", lambda self: [("n", "other.test")])

    async def test() -> None:
        one, other = (End("n", {"n": port}) for port in free_ports(2))
        one.links.shards = other.links.shards = inbox = Inbox()
        await other.start()
        to_shards = ShardLinks(one.links)
        to_shards.expect(1, 1)
        await until(lambda: one.links.resolver._names["other.test"].ips, "the name is prefetched")
        dns.is_down = True
        await asyncio.sleep(0.25)
        to_shards.send("n", ("other.test", other.port), b"hello")
        await until(lambda: inbox.arrived, "the message arrives")
        await to_shards.close()
        await other.links.close()

    asyncio.run(test())


@pytest.mark.system
@pytest.mark.parametrize("is_dns_down", [False, True])
def test_namesake_at_a_stale_address_does_not_keep_the_messages(
    monkeypatch: pytest.MonkeyPatch, is_dns_down: bool
) -> None:
    """Two shards have a node with the same id, and one of these nodes gets the other's IP address."""
    dns = NameServer(monkeypatch, other=["127.0.0.1"])
    monkeypatch.setattr(shard_links, "CONFIRM_RETRY_S", 0.05)

    async def test() -> None:
        own_port, port = free_ports(2)
        one, namesake, wanted = (End("n", {"n": each}) for each in (own_port, port, port))
        one.links.shards = namesake.links.shards = wrong = Inbox()
        wanted.links.shards = right = Inbox()
        await namesake.links.listen("127.0.0.1", port)
        await wanted.links.listen("127.0.0.2", port)
        await one.links.resolver.resolve("other.test", accepts_stale=False)
        await asyncio.sleep(0.25)
        dns.records["other.test"] = ["127.0.0.2"]
        dns.delay_s = 0.05
        dns.is_down = is_dns_down
        to_shards = ShardLinks(one.links)

        def has_reached(inbox: Inbox) -> bool:
            to_shards.send("n", ("other.test", port), b"heartbeat")
            return bool(inbox.arrived)

        if is_dns_down:
            await until(lambda: has_reached(wrong) and one.links.failures.recent(), "the lookup fails")
            dns.is_down = False
        await until(lambda: has_reached(right), "a message reaches the right node")
        await to_shards.close()
        await namesake.links.close()
        await wanted.links.close()

    asyncio.run(test())


@pytest.mark.system
def test_no_shard_is_dialled_with_a_reserved_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shard_links, "unreserved", lambda: 0)
    assert asyncio.run(exchange()) == []


@pytest.mark.system
def test_no_shard_is_accepted_with_a_reserved_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peer_link, "descriptor_ceiling", lambda leaves: 0)
    assert asyncio.run(exchange()) == []


@pytest.mark.system
def test_connections_that_are_being_made_count(monkeypatch: pytest.MonkeyPatch) -> None:
    async def dialled() -> int:
        ports = free_ports(6)
        to_shards = ShardLinks(End("n", {"n": ports.pop()}).links)
        for port in ports:
            to_shards.send("n", ("127.0.0.1", port), b"hello")
        count = len(to_shards._to)
        await to_shards.close()
        return count

    monkeypatch.setattr(shard_links, "unreserved", lambda: 3)
    assert asyncio.run(dialled()) == 3


def test_limit_on_open_files_grows_with_the_other_shards(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    asked: list[int] = []

    def raise_limit(wanted: int) -> int:
        asked.append(wanted)
        return min(wanted, 1_100)

    monkeypatch.setattr(shard_links, "raise_open_files_limit", raise_limit)
    to_shards = ShardLinks(End("n", {"n": 1}).links)
    with caplog.at_level(logging.WARNING):
        for nodes in (6, 297, 297):
            to_shards.expect(nodes, 1_000)
    assert asked == [1_012, 1_594]
    assert caplog.text.count("ulimit -n") == 1
