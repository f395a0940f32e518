"""Change feeds on virtual nodes. The numbered traps are those of the module's DESIGN.md."""

from typing import Any

import pytest

from ironkv.state.slots import slot_of
from tests.modules.shards.node.conftest import first, second, shards
from tests.node.conftest import cluster, make_cluster
from tests.support.virtual_cluster import Client, Cluster
from tests.support.virtual_shards import Shard, Shards

__all__ = ["cluster", "first", "make_cluster", "second", "shards"]

RULE = "CHANGEFEED CREATE feed PREFIX k MAXLEN 100 VALUES 20"
TAGGED_RULE = "CHANGEFEED CREATE {a}feed PREFIX {a}k MAXLEN 100"


@pytest.fixture
def client(cluster: Cluster) -> Client:
    connected = cluster.leader().client()
    assert connected.ask(RULE) == [b"OK"]
    return connected


def keys_in(entries: list[Any]) -> list[bytes]:
    return [words[1] for _, words in entries]


def test_rules_and_records_survive_a_failover(cluster: Cluster, client: Client) -> None:
    client.ask("SET k1 a")
    cluster.crash(cluster.leader().id)
    client = cluster.elect().client()
    client.ask("SET k2 b")
    (entries,) = client.ask("XRANGE feed - +")
    assert keys_in(entries) == [b"k1", b"k2"]
    assert entries[1][1][-2:] == [b"prev", entries[0][0]]


def test_rules_are_refused_in_transactions_and_scripts(client: Client) -> None:
    assert client.ask("MULTI", "CHANGEFEED DROP feed", "EXEC")[-1].startswith("-EXECABORT")
    assert "not allowed" in client.call(b"EVAL", b"return redis.call('CHANGEFEED', 'DROP', 'feed')", b"0")


def test_create_needs_the_right_to_read_all_keys_and_writers_need_none(
    cluster: Cluster, client: Client
) -> None:
    client.ask("ACL SETUSER some on >p +@all ~k* ~other")
    some = cluster.leader().client()
    assert some.ask("AUTH some p", "SET k v") == [b"OK", b"OK"]
    assert some.ask("CHANGEFEED CREATE other PREFIX k MAXLEN 9")[0].startswith("-NOPERM")
    assert client.ask("XLEN feed") == [1]


def test_the_commands_of_streams_give_no_right_to_rules(cluster: Cluster, client: Client) -> None:
    client.ask("ACL SETUSER reader on >p +@stream ~*")
    reader = cluster.leader().client()
    assert reader.ask("AUTH reader p") == [b"OK"]
    for line in ("CHANGEFEED CREATE other PREFIX secret MAXLEN 9 VALUES 99", "CHANGEFEED DROP feed"):
        assert str(reader.ask(line)[0]).startswith("-NOPERM")
    assert len(reader.ask("CHANGEFEED LIST")[0]) == 1


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_trap_5_watch_notices_a_record(cluster: Cluster, client: Client, is_in_flight: bool) -> None:
    client.ask("WATCH feed", "MULTI", "SET other v")
    cluster.leader().client().send("SET k v")
    if not is_in_flight:
        cluster.settle()
    assert client.ask("EXEC") == [None]


@pytest.mark.parametrize(
    "read", ["XREAD BLOCK 0 STREAMS feed $", "XREADGROUP GROUP g c BLOCK 0 STREAMS feed >"]
)
def test_trap_5_an_expiry_wakes_a_blocked_reader(cluster: Cluster, client: Client, read: str) -> None:
    client.ask("SET k v PX 50")
    client.ask("XGROUP CREATE feed g $")
    assert client.ask(read) == []
    cluster.advance(3_000)
    (((_, entries),),) = client.take()
    assert entries[0][1][4:6] == [b"events", b"expired"]


def test_trap_5_tracking_notices_a_record(cluster: Cluster, client: Client) -> None:
    client.ask("HELLO 3", "CLIENT TRACKING ON", "XLEN feed")
    cluster.leader().client().ask("SET k v")
    assert "feed" in repr(client.take())


def test_trap_6_a_script_sees_the_stream_as_replicas_do(cluster: Cluster, client: Client) -> None:
    client.ask("SET k1 v PX 5")
    script = b"redis.call('SET', 'k2', 'v') return redis.call('XTRIM', 'feed', 'MAXLEN', 0)"
    cluster.advance(6)
    assert client.call(b"EVAL", script, b"0") == 1
    cluster.advance(3_000)
    assert sorted(keys_in(client.ask("XRANGE feed - +")[0])) == [b"k1", b"k2"]


def test_with_shards_a_rule_needs_one_slot_which_then_stays(
    shards: Shards, first: Shard, second: Shard
) -> None:
    assert "hash tag" in first.ask("CHANGEFEED CREATE {a}feed PREFIX k MAXLEN 9")[0]
    assert first.ask(TAGGED_RULE, "SET {a}k v") == [b"OK", b"OK"]
    first.ask(f"SHARDS MOVE shard2 {slot_of(b'a')}")
    shards.advance(2_000)
    assert first.ask("XLEN {a}feed") == [1]
    assert first.ask("CHANGEFEED CREATE {a}more PREFIX {a}k MAXLEN 9")[0].startswith("-TRYAGAIN")  # trap 9
    assert first.ask("CHANGEFEED DROP {a}feed") == [1]
    shards.wait_for_moves()
    assert second.ask("XLEN {a}feed") == [1]
