"""A query is as current as a GET: after any change of keys, on every node, in pipelines and transactions."""

import sys
from typing import Any

import pytest

from ironkv.modules.search.commands import views
from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.indexer import LocalIndex
from ironkv.state.keyspace.accesses import AccessTimes
from tests.modules.search.node.requests import ALL, COUNT, CREATE, RED, fill, further_indexes
from tests.server.long_reads import signal
from tests.support.scripts import LONG
from tests.support.virtual_cluster import Client, Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

WAYS = ("leader", "follower", "proxy")


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(3, on_follower_write="forward").boot()
    assert made.elect().client().ask(CREATE) == [b"OK"]
    return made


@pytest.fixture
def leader(cluster: Cluster) -> Client:
    return cluster.leader().client()


@pytest.fixture(params=WAYS)
def client(request: pytest.FixtureRequest, cluster: Cluster) -> Any:
    if request.param == "proxy":
        return VirtualProxy(cluster).client()
    return (cluster.leader() if request.param == "leader" else cluster.followers()[0]).client()


def ask(cluster: Cluster, client: Any, *commands: str) -> list[Any]:
    """Send commands, and give ticks and slices time."""
    client.send(*commands)
    cluster.advance(60)
    replies: list[Any] = client.take()
    return replies


def transaction(cluster: Cluster, client: Any, *commands: str) -> Any:
    return ask(cluster, client, "MULTI", *commands, "EXEC")[-1]


@pytest.mark.usefixtures("slowly")
def test_a_query_sees_the_writes_in_front_of_it_and_no_later_ones(cluster: Cluster, client: Any) -> None:
    steps = "HSET d:1 t red", RED, "HSET d:2 t red", "HSET d:1 t blue", RED, "DEL d:2", RED
    expected = [1, [1, b"d:1"], 1, 0, [1, b"d:2"], 1, [0]]
    assert ask(cluster, client, *steps) == expected
    assert ask(cluster, client, "DEL d:1") == [1]
    assert transaction(cluster, client, *steps) == expected


def test_a_query_sees_the_changes_of_keys_that_many_indexes_cover(
    cluster: Cluster, client: Any, request: pytest.FixtureRequest
) -> None:
    ask(cluster, client, *further_indexes(5))
    request.getfixturevalue("slowly")
    steps = "HSET d:1 t red", "EXPIRE d:1 100", "HSET d:2 t red", RED, "DEL d:1 d:2", RED
    expected = [1, 1, 1, [2, b"d:1", b"d:2"], 2, [0]]
    assert ask(cluster, client, *steps) == expected
    assert transaction(cluster, client, *steps) == expected


def test_a_query_may_follow_the_creation_of_its_index(cluster: Cluster, client: Any) -> None:
    steps = "FLUSHALL", "HSET d:1 t red", CREATE, "HSET d:2 t red", RED
    expected = [b"OK", 1, b"OK", 1, [2, b"d:1", b"d:2"]]
    assert ask(cluster, client, *steps) == expected
    assert transaction(cluster, client, *steps) == expected


def test_a_swap_within_a_transaction_replaces_the_documents(cluster: Cluster, client: Any) -> None:
    ask(cluster, client, "HSET d:1 t red", "HSET d:2 t red", "MOVE d:2 1")
    assert transaction(cluster, client, "SWAPDB 0 1", RED) == [b"OK", [1, b"d:2"]]
    assert ask(cluster, client, RED) == [[1, b"d:2"]]


def test_a_transaction_fails_its_query_instead_of_building_a_large_index(
    cluster: Cluster, leader: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(views, "APART_MAX", 2)
    fill(leader, 3)
    dropped, created, found = transaction(cluster, leader, "FT.DROPINDEX i", CREATE, COUNT)
    assert (dropped, created) == (b"OK", b"OK")
    assert "the index i is still being built" in str(found)
    assert leader.ask(COUNT) == [[3]]


def test_a_draft_that_is_not_committed_leaves_no_trace(cluster: Cluster, leader: Client) -> None:
    old = cluster.leader()
    cluster.isolate(old.id)
    leader.send("MULTI", "EVAL return(1) 0", "HSET d:1 t red", RED, "EXEC")
    cluster.settle()
    assert old.proposals.in_flight.batches
    assert old.client().ask(RED) == [[0]]


def test_a_transaction_in_the_thread_of_scripts_may_query(cluster: Cluster, leader: Client) -> None:
    fill(leader, 2)
    leader.ask("MULTI", "DEL d:0")
    leader.call(b"EVAL", LONG.encode(), b"0")
    leader.send(RED, "EXEC")
    cluster.settle()
    assert leader.node.features.scripts.running is not None
    cluster.advance(100)
    assert leader.take()[-1] == [1, None, [1, b"d:1"]]


def test_each_way_of_changing_a_key_changes_the_index(leader: Client) -> None:
    payload = leader.ask("HSET other t red", "DUMP other")[1]
    assert leader.call(b"RESTORE", b"d:1", b"0", payload) == b"OK"
    for change, found in (
        ("PING", "1"),
        ("COPY d:1 d:2", "1 2"),
        ("RENAME d:1 d:3", "2 3"),
        ("RENAME d:2 elsewhere", "3"),
        ("RENAME other d:4", "3 4"),
        ("COPY d:4 d:5", "3 4 5"),
        ("MOVE d:3 1", "4 5"),
        ("SET d:4 string", "5"),
        ("SUNIONSTORE d:5 nothing", ""),
        ("SWAPDB 0 1", "3"),
        ("HSET d:3 n no-number", ""),
        ("HDEL d:3 n", "3"),
    ):
        assert leader.ask(change, RED)[1][1:] == [b"d:" + name for name in found.encode().split()], change


def test_a_follower_indexes_a_snapshot_and_its_own_restart(make_cluster: Maker) -> None:
    cluster = make_cluster(3, snapshot={"trailing_log_entries": 0, "trailing_log_bytes": 0}).boot()
    leader = cluster.elect("node1").client()
    leader.ask(CREATE, "HSET d:old t red")
    cluster.advance(100)
    cluster.isolate("node3")
    for change in ("DEL d:old", "HSET d:new t red", "BGSAVE"):
        leader.ask(change)
    cluster.advance(2000)
    assert leader.node.journal.first_index > cluster.nodes["node3"].state_machine.applied + 1
    cluster.heal(lose=True)
    cluster.advance(2000)
    assert cluster.nodes["node3"].client().ask(RED) == [[1, b"d:new"]]
    cluster.crash("node3")
    cluster.boot("node3").advance(500)
    assert cluster.nodes["node3"].client().ask(RED) == [[1, b"d:new"]]


def test_expired_keys_and_fields_are_gone_before_they_are_purged(cluster: Cluster, client: Any) -> None:
    documents = "HSET d:1 t red", "HSET d:2 t red n 1", "HSET d:3 t red n no-number"
    deadlines = "PEXPIRE d:1 80", "HPEXPIRE d:2 80 FIELDS 1 t", "HPEXPIRE d:3 80 FIELDS 1 n"
    for query in ((RED,), ("MULTI", "SET x 1", RED, "EXEC")):
        assert ask(cluster, client, *documents, *deadlines, RED)[-1] == [2, b"d:1", b"d:2"]
        cluster.advance(100)
        before = cluster.leader().keyspace.stamp_ms
        found = ask(cluster, client, *query)[-1]
        assert found in ([1, b"d:3"], [b"OK", [1, b"d:3"]])
        assert cluster.leader().keyspace.stamp_ms > before, "the expiry is logged before a reply relies on it"


def test_expire_does_not_index_again_and_does_not_hide_an_expired_field(
    cluster: Cluster, leader: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.ask("HSET d:1 t red n 1", "HPEXPIRE d:1 20 FIELDS 1 t")
    with monkeypatch.context() as patch:
        patch.delattr(IndexContents, "put")
        assert leader.ask("EXPIRE d:1 100", RED, "PERSIST d:1", RED)[1::2] == [[1, b"d:1"]] * 2
    cluster.advance(30)
    assert leader.ask("EXPIRE d:1 100") == [1]
    assert leader.ask(RED, ALL) == [[0], [1, b"d:1"]]


def test_a_query_counts_no_hit_and_no_use(leader: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    leader.ask("CONFIG SET maxmemory-policy allkeys-lru")
    fill(leader, 2)
    monkeypatch.delattr(AccessTimes, "note")
    hits = leader.node.keyspace.counters.hits
    assert leader.ask("FT.SEARCH i *")[0][0] == 2
    assert leader.node.keyspace.counters.hits == hits


@pytest.mark.usefixtures("slowly")
def test_a_query_that_is_ended_stops_between_two_documents(
    cluster: Cluster, leader: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.advance(100)
    fill(leader, 5)
    put = IndexContents.put

    def put_too_slowly(contents: IndexContents, *arguments: Any) -> None:
        signal(leader.node, sys._getframe(), leader.node.server.reads.timer.limit_s)
        put(contents, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(IndexContents, "put", put_too_slowly)
        assert "read aborted" in leader.ask(COUNT)[0]
    index: LocalIndex = leader.node.parts.indexing.indexer.indexes[b"i"]
    assert (len(index.ensure_contents()), len(index.dirty)) == (1, 4)
    assert ask(cluster, leader, COUNT) == [[5]]


@pytest.mark.parametrize(("budget", "unpacked"), [(1 << 20, 8), (40_000, 2)])
def test_a_query_unpacks_documents_up_to_half_of_the_budget(
    cluster: Cluster, leader: Client, budget: int, unpacked: int
) -> None:
    text = "x" * 10_000
    leader.ask("FT.CREATE long PREFIX 1 long: SCHEMA n NUMERIC")
    leader.ask(*(f"HSET long:{number} n {number} text {text}" for number in range(8)))
    cluster.advance(1_100)
    keyspace = cluster.leader().keyspace
    keyspace.compress_down_to(0)
    keyspace.limit_unpacked(budget)
    first, second = leader.ask("FT.SEARCH long *", "FT.SEARCH long *")
    assert first == second
    assert first[2] == [b"n", b"0", b"text", text.encode()]
    assert len(keyspace.database(0).size.compressible) == unpacked
