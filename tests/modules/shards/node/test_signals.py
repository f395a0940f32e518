"""What cluster clients act on: the health of nodes, the map of a loading node, epochs, and kinds of ports."""

from typing import Any

import pytest

from ironkv.modules.shards.node.messages import MapNews
from ironkv.state.slots import slot_of
from tests.support.virtual_cluster import VirtualNode
from tests.support.virtual_shards import Shard, Shards


def _listed(node: VirtualNode) -> list[int]:
    """Return the ports that CLUSTER SLOTS lists for slot 0."""
    return [endpoint[1] for endpoint in node.client().ask("CLUSTER SLOTS")[0][0][2:]]


def _fields(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _health(node: VirtualNode, port: int) -> bytes:
    nodes = [_fields(each) for shard in node.client().ask("CLUSTER SHARDS")[0] for each in shard[3]]
    health: bytes = next(each[b"health"] for each in nodes if each[b"port"] == port)
    return health


def _epoch(replies: list[Any]) -> int:
    return int(replies[0].partition(b"cluster_my_epoch:")[2].split()[0])


@pytest.mark.slow
@pytest.mark.parametrize(("fault", "health"), [("pause", b"fail"), ("crash", b"fail"), ("load", b"loading")])
def test_every_node_shows_a_follower_that_cannot_serve(
    shards: Shards, first: Shard, second: Shard, fault: str, health: bytes
) -> None:
    victim, other = first.followers()
    port = victim.settings.server.port
    observers = first.leader(), other, second.followers()[0]
    assert all(port in _listed(node) for node in observers)
    if fault == "pause":
        victim.pause()
    elif fault == "crash":
        first.crash(victim.id)
    else:
        victim.load_again()
    shards.advance(5_000)
    for node in observers:
        assert port not in _listed(node)
        assert _health(node, port) == health
        line = next(
            each for each in node.client().ask("CLUSTER NODES")[0].splitlines() if b":%d@" % port in each
        )
        assert line.split()[2] == (b"slave,fail" if health == b"fail" else b"slave")
    for node in observers[:2]:
        replicas = map(_fields, node.client().ask("SENTINEL REPLICAS mymaster")[0])
        assert [int(each[b"port"]) for each in replicas if b"s_down" in each[b"flags"]] == [port]
    assert b"connected_slaves:1" in first.ask("INFO replication")[0]

    if fault == "pause":
        victim.resume()
    elif fault == "crash":
        first.boot(victim.id)
    else:
        victim.group.serve()
    shards.advance(2_000)
    assert all(port in _listed(node) for node in observers)


def test_the_nodes_of_a_silent_shard_have_failed(shards: Shards, first: Shard, second: Shard) -> None:
    for node in second.nodes.values():
        node.pause()
    shards.advance(4_000)
    assert {_health(first.leader(), second.first_port + number) for number in range(3)} == {b"fail"}


def test_a_loading_node_shows_the_map_of_its_peers(shards: Shards, first: Shard, second: Shard) -> None:
    shards.move("100-199", second)
    node = second.followers()[0]
    node.load_again()
    client = node.client().send("CLUSTER SLOTS")
    shards.advance(1_100)
    shards.move("200", second)
    shards.advance(1_100)
    assert [each[:2] for each in client.take()[0]] == [[0, 99], [100, 199], [200, 16383]]
    assert client.ask("CLUSTER SLOTS") == second.ask("CLUSTER SLOTS")
    assert client.ask("CLUSTER NODES")[0].count(b"myself,slave") == 1


@pytest.mark.parametrize("rule", [">secret", "-cluster"])
def test_a_loading_node_gets_no_map_that_only_its_users_protect(
    shards: Shards, first: Shard, second: Shard, rule: str
) -> None:
    node = second.followers()[0]
    assert first.ask(f"ACL SETUSER default {rule}") == [b"OK"]
    node.load_again()
    shards.advance(2_200)
    assert node.features.cluster._topology._received is None


def test_the_epoch_has_risen_once_another_node_shows_the_new_owner(
    shards: Shards, first: Shard, second: Shard
) -> None:
    client = second.followers()[0].client()
    before = _epoch(client.ask("CLUSTER INFO"))
    shards.move("5", second)
    between = _epoch(client.ask("CLUSTER INFO"))
    assert between > before

    shards.passes = lambda envelope, to: type(envelope.body) is not MapNews or bool(envelope.body.map.moves)
    first.ask("SHARDS MOVE shard2 6")
    shards.advance(1_000)
    assert first.sharding.map.owners[6].name == "shard2"
    assert client.ask("CLUSTER INFO") == [], "it would show the epoch from before the hand-over"
    shards.passes = lambda envelope, to: True
    shards.advance(1_500)
    assert _epoch(client.take()) == second.leader().core.term + first.sharding.map.version


def test_each_client_is_sent_to_its_kind_of_port(shards: Shards, first: Shard, second: Shard) -> None:
    for shard in (first, second):
        for node in shard.nodes.values():
            node.settings.tls.port = node.settings.server.port + 500
            node.address_book.learn_tls_port(node.id, node.settings.tls.port)
    shards.advance(2_000)
    port = first.leader().settings.server.port
    subscribers = {}
    for is_tls, shift in ((False, 0), (True, 500)):
        for node in (second.leader(), first.followers()[0]):
            client = node.client()
            client.connection.is_tls = is_tls
            moved, slots, nodes = client.ask("SET a 1", "CLUSTER SLOTS", "CLUSTER NODES")
            assert moved == f"-MOVED 15495 10.0.0.1:{port + shift}"
            assert sorted(each[1] for each in slots[0][2:]) == [7010 + shift, 7011 + shift, 7012 + shift]
            assert b":%d@" % (port + shift) in nodes
        assert client.ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[0][1] == b"%d" % (port + shift)
        client.ask("SUBSCRIBE +switch-master")
        subscribers[shift] = client
    successor = first.elect(first.followers()[1].id).settings.server.port
    for shift, client in subscribers.items():
        assert [int(message[2].split()[-1]) for message in client.take()] == [successor + shift] * 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("head", "error"),
    [
        (b"", None),
        (b"#!lua flags=allow-cross-slot-keys\n", None),
        (b"#!lua\n", "-ERR Script attempted to access keys that do not hash to the same slot"),
        (b"#!lua flags=no-cluster\n", "-ERR Can not run script on cluster, 'no-cluster' flag is set."),
    ],
)
def test_a_script_with_flags_stays_in_one_slot(first: Shard, head: bytes, error: str | None) -> None:
    assert slot_of(b"a") != slot_of(b"b")
    reply = first.client().call(
        b"EVAL", head + b"redis.call('get', 'a') return redis.pcall('get', 'b')", b"0"
    )
    assert reply == error
