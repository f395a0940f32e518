"""FT.DROPINDEX DD and FT.DROP delete exactly the documents that a query would find."""

from typing import Any

import pytest

from ironkv.modules.search.commands import drop, views
from ironkv.modules.search.state.indexer import indexer_of
from ironkv.state.machine.items import Prepared
from tests.modules.search.node.requests import CREATE, fill
from tests.support.virtual_cluster import Client, Cluster, Maker

DD = "FT.DROPINDEX i DD"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(3, on_follower_write="forward").boot()
    made.elect()
    return made


@pytest.fixture
def client(cluster: Cluster) -> Client:
    return cluster.leader().client()


def keys_on_all_nodes(cluster: Cluster) -> str:
    """Return the keys of database 0 in their order, which must be the same on all nodes."""
    cluster.advance(200)
    (keys,) = {b" ".join(sorted(node.keyspace.database(0).keys())) for node in cluster.nodes.values()}
    return keys.decode()


@pytest.mark.parametrize(
    ("line", "left"),
    [
        ("FT.DROPINDEX alias dd", "d:bad d:string other"),
        ("FT.DROP i", "d:bad d:string other"),
        ("FT.DROP i KEEPDOCS", "d:1 d:bad d:empty d:string other"),
    ],
)
def test_only_documents_are_deleted(cluster: Cluster, client: Client, line: str, left: str) -> None:
    client.ask(CREATE, "FT.ALIASADD alias i", "HSET d:1 t a", "HSET d:empty x 1", "HSET d:bad n unknown")
    client.ask("SET d:string 1", "HSET other t a", "SELECT 1", "HSET d:1 t a")
    assert client.ask(line, "FT._LIST", "EXISTS d:1") == [b"OK", [], 1]
    assert keys_on_all_nodes(cluster) == left


@pytest.mark.parametrize("writer", ["earlier entry", "same batch", "transaction"])
def test_the_decision_sees_writes_that_the_index_has_not_seen(
    cluster: Cluster, client: Client, writer: str, request: pytest.FixtureRequest
) -> None:
    client.ask(CREATE, "HSET d:spoiled n 1", "HSET d:repaired n x", "HSET d:expired t a n x")
    client.ask("HPEXPIRE d:expired 50 FIELDS 1 n")
    cluster.advance(20)
    request.getfixturevalue("slowly")
    cluster.advance(30)
    writes = "HSET d:spoiled n x", "HSET d:repaired n 1", "HSET d:new n 1", "HSET d:new-bad n x"
    if writer == "transaction":
        client.send("MULTI", *writes, DD, "HSET d:later n 1", "EXEC")
    else:
        cluster.automatic_disk = False
        cluster.leader().client().send(*writes)
        if writer == "earlier entry":
            cluster.settle()
            assert client.node.proposals.in_flight.batches
        client.send(DD, "HSET d:later n 1")
        cluster.settle().automatic_disk = True
    assert keys_on_all_nodes(cluster) == "d:later d:new-bad d:spoiled"


@pytest.mark.usefixtures("slowly")
def test_the_drop_waits_for_the_whole_index(
    cluster: Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(views, "APART_MAX", 2)
    fill(client, 30)
    client.ask("HSET d:bad n x", "CONFIG SET search-timeout 20", CREATE)
    client.send(DD, "MULTI", "SET a 1", DD, "EXEC")
    cluster.advance(150)
    alone, *_, aborted = client.take()
    assert "the index i is still being built" in alone
    assert aborted.startswith("-EXECABORT")
    assert client.ask("DBSIZE", "CONFIG SET search-timeout 0") == [31, b"OK"]
    forwarded = cluster.followers()[0].client().send(DD)
    cluster.advance(300)
    assert forwarded.take() == [b"OK"]
    assert keys_on_all_nodes(cluster) == "d:bad"


@pytest.mark.usefixtures("slowly")
def test_only_a_drop_that_deletes_needs_the_index(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(views, "APART_MAX", 2)
    fill(client, 30)
    created, refused, names = client.ask("MULTI", CREATE, DD, "FT._LIST", "EXEC")[-1]
    assert (created, names) == (b"OK", [b"i"])
    assert "the index i is still being built" in str(refused)
    assert client.ask("FT.DROPINDEX i", "DBSIZE") == [b"OK", 30]


def test_too_many_documents_are_refused_but_failed_keys_cost_nothing(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drop, "DELETE_NS", 2_000_000_000)
    client.ask(CREATE, *(f"HSET d:bad{number} n x" for number in range(9)))
    fill(client, 3)
    assert "deleting 3 documents would take longer than limits.max_write_work_ms" in client.ask(DD)[0]
    monkeypatch.setattr(drop, "KEYS_BYTES_MAX", 3)
    assert "the keys of the documents exceed" in client.ask("DEL d:0", DD)[1]
    assert client.ask("DEL d:1", DD, "DBSIZE") == [1, b"OK", 9]


def test_a_drop_that_a_new_leader_commits_is_not_decided_again(cluster: Cluster, client: Client) -> None:
    client.ask(CREATE, "HSET d:1 n 1", "HSET d:bad n x")
    old = cluster.leader()
    forwarded = cluster.followers()[0].client()
    forwarded.send("SET opens-session 1")
    cluster.advance(100).automatic_disk = False
    forwarded.send(DD, "HSET d:1 n 2")
    cluster.settle()
    assert old.proposals.in_flight.batches
    cluster.crash(old.id)
    cluster.automatic_disk = True
    cluster.elect()
    assert keys_on_all_nodes(cluster) == "d:1 d:bad opens-session"
    assert forwarded.take() == [b"OK", b"OK", 1]


def test_the_log_has_plain_deletions_instead_of_dd(
    cluster: Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(drop, "KEYS_PER_DEL", 2)
    client.ask(CREATE, "HSET d:bad n x")
    fill(client, 3)
    cluster.advance(50)
    cluster.automatic_disk = False
    client.ask("FT.DROP i")
    (batch,) = client.node.proposals.in_flight.batches
    effects: Any = next(item for item in batch.items if isinstance(item, Prepared)).commands()
    dropping, *deleting = (each for each in effects if type(each) is list)
    assert dropping == [b"FT.DROPINDEX", b"i"]
    assert [each[0] for each in deleting] == [b"DEL", b"DEL"]
    for follower in cluster.followers():  # they need no contents to apply this
        indexer_of(follower.keyspace).indexes[b"i"].restart()
    cluster.automatic_disk = True
    assert keys_on_all_nodes(cluster) == "d:bad"
