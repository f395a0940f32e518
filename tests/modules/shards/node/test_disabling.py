"""SHARDS DISABLE: the only shard becomes a cluster without shards, and can grow again."""

from typing import Any

from msgspec.structs import replace

from ironkv.modules.shards.machine.effects import Finish, SetMembers
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from tests.support.slot_moves import disable, disabling, restart
from tests.support.virtual_cluster import Maker, VirtualNode
from tests.support.virtual_proxy import VirtualProxy
from tests.support.virtual_shards import Shard, Shards

CROSS_SLOT = "-CROSSSLOT Keys in request don't hash to the same slot"
OTHER_TOKEN = b"0123456789abcdef"


def epoch(shard: Shard) -> int:
    return int(shard.ask("CLUSTER INFO")[0].split(b"cluster_my_epoch:")[1])


def registrations(node: VirtualNode) -> list[Any]:
    """Return what the parts of a shard could leave behind on a node."""
    events = [*vars(node.group.events).values(), node.features.pubsub.published]
    observers = node.keyspace.observers._tables_of
    return [
        [len(each.callbacks) for each in events],
        len(observers),
        node.server.clients.gates,
        node.links.shards,
    ]


def test_shard_becomes_a_plain_cluster_on_the_same_connections(shards: Shards) -> None:
    first = shards.start()
    without_shards = [*map(registrations, first.nodes.values())]
    shards.join(first)
    client = first.client()
    assert client.ask("SET a 1", "MSET a 2 b 2") == [b"OK", CROSS_SLOT]
    before = epoch(first)
    assert client.ask(disabling(first), disabling(first)) == [b"OK", b"OK"]
    shards.advance(100)
    assert client.ask("MULTI", "INCR a", "RENAME a b", "EXEC")[-1] == [2, b"OK"]
    assert client.ask("EVAL return(redis.call('mget','a','b')) 0", "FT._LIST") == [[None, b"2"], []]
    assert client.ask("SHARDS STATUS") == ["-ERR this cluster has no shards"]
    assert client.ask("ACL SETUSER u", "CONFIG SET zset-max-listpack-entries 3") == [b"OK", b"OK"]
    assert [*map(registrations, first.nodes.values())] == without_shards
    assert len({digest_of_keyspace(node.keyspace) for node in first.nodes.values()}) == 1

    leader = first.leader().settings.server.port
    follower = first.followers()[0].client()
    assert follower.ask("SET a 1") == [f"-MOVED 15495 10.0.0.1:{leader}"]
    assert follower.ask("CLUSTER SLOTS")[0][0][:2] == [0, 16383]
    assert follower.ask("SENTINEL GET-MASTER-ADDR-BY-NAME shard1") == [[b"10.0.0.1", b"%d" % leader]]
    assert epoch(first) == before


def test_only_the_last_shard_of_the_named_cluster_is_disabled(
    shards: Shards, first: Shard, second: Shard
) -> None:
    assert "several shards" in first.ask(disabling(first))[0]
    assert "only the first shard" in second.ask(disabling(second))[0]
    assert first.ask("SHARDS REMOVE shard2") == [b"OK"]
    shards.advance(1_100)
    assert "only the first shard" in second.ask(disabling(second))[0]
    assert "raft_cluster_id" in first.ask(disabling(second))[0]
    plain = shards.start()
    assert plain.ask(disabling(plain)) == ["-ERR this cluster has no shards"]


def test_disabling_waits_for_a_migration(shards: Shards, first: Shard) -> None:
    assert first.ask("IRONKV FOLLOW 127.0.0.1 1") == [b"OK"]
    assert first.ask(disabling(first))[0].startswith("-READONLY")


def test_empty_cluster_with_the_setting_serves_after_a_restart(shards: Shards) -> None:
    first = shards.add(sharded=True)
    disable(shards, first)
    for node in first.nodes.values():  # otherwise the nodes would be a shard again while they apply the log
        node.do(node.persistence.begin)
    shards.advance(300)
    restart(shards, first, erased=False)
    assert first.ask("MSET a 1 b 2") == [b"OK"]


def test_step_behind_the_disabling_changes_nothing(shards: Shards, first: Shard) -> None:
    leader = first.leader()
    node = leader.parts.shards.node
    assert node is not None
    client = first.client().send(disabling(first))
    leader.do(lambda: node.own.submit("late", SetMembers("shard1", ())))
    assert "late" in node.own.in_flight
    shards.advance(100)
    assert client.take() == [b"OK"]
    assert [each.keyspace.tables.sharding for each in first.nodes.values()] == [None] * 3


def test_next_map_continues_the_last_and_takes_a_removed_shard_back(
    shards: Shards, first: Shard, second: Shard
) -> None:
    first.ask("SET a 1")
    shards.move("15495", second)
    shards.move("15495", first)
    shards.passes = lambda envelope, to: False  # so the second shard still finds itself in the map
    first.ask("SHARDS REMOVE shard2")
    last = first.sharding.map
    disable(shards, first)
    shards.passes = lambda envelope, to: True
    shards.advance(1_100)
    assert second.ask("GET a")[0].startswith("-MOVED 15495 10.0.0.1:701")

    assert first.ask(b"SHARDS INIT shard1 " + OTHER_TOKEN) == [b"OK"]
    assert first.ask("MGET a b") == [CROSS_SLOT]
    shards.advance(1_100)
    assert (first.sharding.token, first.leader().keyspace.tables.former_sharding) == (first.token, None)
    assert first.ask(b"SHARDS ADD shard2 " + second.token) == [b"OK"]
    assert first.ask("SHARDS MOVE shard2 15495") == [[last.last_move + 1]]
    node = first.leader().parts.shards.node
    assert node is not None
    first.leader().do(lambda: node.own.submit("late", Finish(last.last_move)))
    shards.wait_for_moves()
    assert second.ask("GET a") == [b"1"]
    assert second.sharding.map.version > last.version


def test_restored_copy_founds_another_sharded_cluster(shards: Shards, first: Shard) -> None:
    disable(shards, first)
    for node in first.nodes.values():
        former = node.keyspace.tables.former_sharding
        assert former is not None
        node.keyspace.tables.former_sharding = replace(former, cluster_id=b"of the original")
    assert first.ask(b"SHARDS INIT shard1 " + OTHER_TOKEN) == [b"OK"]
    assert first.sharding.map.id == OTHER_TOKEN


def test_disabled_cluster_can_join_another_one(shards: Shards, first: Shard) -> None:
    second = shards.start()
    assert second.ask(b"SHARDS INIT shard2 " + OTHER_TOKEN) == [b"OK"]
    disable(shards, second)
    shards.join(second)
    shards.move("15495", second)
    assert second.ask("SET a 1") == [b"OK"]


def test_user_does_not_regain_its_rights_behind_the_disabling(shards: Shards, first: Shard) -> None:
    """Its request waits at the leader behind their removal, and is resumed when there are no shards."""
    assert first.ask("ACL SETUSER admin on nopass +@all") == [b"OK"]
    admin = first.client()
    assert admin.ask("AUTH admin any") == [b"OK"]
    operator = first.client()
    first.automatic_disk = False
    operator.ask(disabling(first))
    revoking = first.client()
    revoking.ask("ACL SETUSER admin -@all")
    admin.ask("ACL SETUSER admin +@all")
    first.automatic_disk = True
    shards.advance(100)
    assert operator.take() == [b"OK"]
    assert not first.leader().keyspace.tables.users[b"admin"].root.all_commands
    assert revoking.take()[0].startswith("-UNKNOWN")  # at once, and not after `shared.ANSWER_MS`


def test_clients_of_the_proxy_have_all_databases_again(make_cluster: Maker) -> None:
    first = make_cluster(on_follower_write="redirect").boot()
    leader = first.advance(1_000).elect().client()
    assert leader.ask(b"SHARDS INIT c " + OTHER_TOKEN, disabling(first)) == [b"OK", b"OK"]
    proxy = VirtualProxy(first)
    app = proxy.client()
    assert app.ask("SELECT 3", "SET a 3", "MULTI", "SELECT 4", "SET a 4", "EXEC")[-1] == [b"OK", b"OK"]
    proxy.fail_over()
    assert app.ask("GET a", "SELECT 3", "GET a", "SELECT 0", "GET a") == [b"4", b"OK", b"3", b"OK", None]
    assert first.leader().client().ask("SELECT 3") == ["-ERR SELECT is not allowed in cluster mode"]
