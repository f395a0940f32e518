"""`cluster.sharded`: a cluster that is meant to be a shard, and is none."""

import pytest

from ironkv.config.settings import validate
from ironkv.errors import IronKVError
from tests.support.slot_moves import restart
from tests.support.virtual_shards import Shard, Shards

DOWN = "-CLUSTERDOWN Hash slot not served"


def test_shard_that_has_lost_all_disks_serves_nothing(shards: Shards, first: Shard) -> None:
    second = shards.add(sharded=True)
    shards.move("15495", second)
    assert second.ask("SET a 1") == [b"OK"]
    restart(shards, second, erased=True)
    refused = (
        "GET a", "SET a 2", "BLPOP a 0", "WATCH a", "SSUBSCRIBE a", "SCAN 0", "KEYS *", "PFDEBUG ENCODING a",
        "EVAL redis.call('set','a',2) 0", "IRONKV BACKUP", "IRONKV ENTRIES 1", "SYNC", "CLUSTER SLOTS",
        "CLUSTER SHARDS", "IRONKV FOLLOW 127.0.0.1 1",
    )  # fmt: skip
    for node in second.nodes.values():
        client = node.client()
        assert client.ask("READONLY", *refused) == [b"OK", *[DOWN] * len(refused)]
        assert client.ask("MULTI", "SET a 2", "EXEC")[2].startswith("-EXECABORT")
        assert client.ask("DBSIZE", "PING") == [0, b"PONG"]
        assert b"cluster_state:fail" in client.ask("CLUSTER INFO")[0]
    (known,) = first.ask("SHARDS MAP")
    assert "another shard is named" in second.client().call(b"SHARDS", b"JOIN", b"shard2", b"t" * 16, known)


def test_empty_cluster_serves_as_soon_as_it_is_the_first_shard(shards: Shards) -> None:
    cluster = shards.start(sharded=True)
    client = cluster.client()
    assert client.ask("SET a 1", "SHARDS INIT shard1 0123456789abcdef") == [DOWN, b"OK"]
    assert client.ask("SET a 1") == [b"OK"]
    assert [type(gate).__name__ for gate in cluster.leader().server.clients.gates] == ["SlotGate"]


def test_cluster_with_keys_can_get_the_setting_before_it_is_a_shard(shards: Shards) -> None:
    cluster = shards.start()
    cluster.ask("SET a 1")
    cluster.sharded = True
    restart(shards, cluster, erased=False)
    assert [cluster.ask(each) for each in ("GET a", "DEL a", "SET b 2")] == [[b"1"], [1], [b"OK"]]
    assert cluster.ask("CLUSTER SLOTS")[0][0][:2] == [0, 16383]


def test_setting_needs_a_cluster_that_redirects() -> None:
    with pytest.raises(IronKVError, match="on_follower_write"):
        validate({"cluster": {"sharded": True}})
