"""The work between entries: slices, queries that wait, slowed writers, memory, and reports."""

import weakref
from itertools import product
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.features.memory import machine_memory
from ironkv.features.memory.eviction import _size_of
from ironkv.modules.search import checks as search_checks
from ironkv.modules.search.node import indexing
from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.indexer import CoveredKeys, LocalIndex
from ironkv.modules.search.state.postings import Postings
from ironkv.state.commands.table import find
from tests.modules.search.node.requests import COUNT, CREATE, fill, further_indexes, info, pairs
from tests.support.exceptions import PlantedMemoryError
from tests.support.purging import limit_purges
from tests.support.virtual_cluster import Client, Cluster, Maker


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(3).boot()
    made.elect()
    return made


@pytest.fixture
def client(cluster: Cluster) -> Client:
    return cluster.leader().client()


@pytest.fixture
def building(client: Client, slowly: None) -> None:
    """Begin to build an index of 50 documents, which takes 500 ms."""
    fill(client, 50)
    assert client.ask(CREATE) == [b"OK"]


@pytest.mark.usefixtures("building")
def test_queries_wait_for_the_whole_index_while_other_commands_run(cluster: Cluster, client: Client) -> None:
    alone = [node.client().send(COUNT) for node in cluster.nodes.values()]
    in_transaction = cluster.leader().client().send("MULTI", "SET a 1", COUNT, "EXEC")
    cluster.advance(200)
    assert client.ask("DEL d:0 d:49", "HSET d:new t red", "GET a") == [2, 1, None]
    progress = pairs(client.call(b"FT.INFO", b"i"))
    assert progress[b"indexing"] == 1
    assert 0 < float(progress[b"percent_indexed"]) < 1
    assert not any(each.take() for each in alone)
    cluster.advance(500)
    assert [each.take() for each in alone] == [[[49]]] * 3
    assert in_transaction.take()[-1] == [b"OK", [49]]


@pytest.mark.usefixtures("building")
def test_a_query_fails_after_its_timeout(cluster: Cluster, client: Client) -> None:
    client.send(f"{COUNT} TIMEOUT 50", "MULTI", "SET a 1", f"{COUNT} TIMEOUT 50", "EXEC", "GET a")
    patient = cluster.leader().client().send(f"{COUNT} PARAMS 2 timeout 1 DIALECT 2")
    cluster.advance(250)
    alone, _, _, _, aborted, value = client.take()
    assert alone.startswith("-Timeout limit was reached: the index i is still being built")
    assert aborted.startswith("-EXECABORT")
    assert value is None
    cluster.advance(400)
    assert patient.take() == [[50]]
    assert info(client)["search_timed_out_queries"] == "2"


@pytest.mark.usefixtures("building")
def test_a_wait_ends_with_its_index_or_its_client(cluster: Cluster, client: Client) -> None:
    waiting = cluster.leader().client().send(COUNT)
    cluster.leader().client().send(COUNT).vanish()
    assert info(client)["search_waiting_queries"] == "1"
    assert client.ask("FT.DROPINDEX i") == [b"OK"]
    assert waiting.take() == ["-i: no such index"]


@pytest.mark.usefixtures("slowly")
def test_a_backlog_holds_back_only_the_writers_of_indexed_keys(
    cluster: Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(indexing, "BACKLOG_KEYS", 10)
    client.ask(CREATE)
    cluster.advance(20)
    fill(client, 20)
    counting = cluster.leader().client().send("FT.INFO i")
    writer = cluster.leader().client()
    in_transaction = cluster.leader().client()
    assert writer.ask("HSET d:more t red") == []
    assert in_transaction.ask("MULTI", "DEL d:0", "EXEC") == [b"OK", b"QUEUED"]
    assert client.ask("SET other 1", "HGET d:0 t") == [b"OK", b"red"]
    assert info(client)["search_writers_slowed"] == "1"
    cluster.advance(250)
    assert (writer.take(), in_transaction.take()) == ([1], [[1]])
    assert pairs(counting.take()[0])[b"num_docs"] == 20
    assert not cluster.leader().server.clients.gates


def test_a_query_leaves_many_expired_documents_to_the_slices(
    make_cluster: Maker, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If each query went through all of them, 200 clients would stop a leader for longer than an election."""
    limit_purges(monkeypatch, 0)
    monkeypatch.setattr(indexing, "BACKLOG_KEYS", 10)
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask(CREATE)
    fill(client, 51)
    client.ask(*(f"PEXPIRE d:{number} 100" for number in range(50)))
    cluster.advance(200)
    client.ask("SET a 1")
    request.getfixturevalue("slowly")
    listed = []
    due = IndexContents.due
    monkeypatch.setattr(IndexContents, "due", lambda *call: listed.extend(keys := due(*call)) or keys)
    waiting = [cluster.leader().client().send(COUNT) for _ in range(5)]
    assert info(client)["search_waiting_queries"] == "5"
    cluster.advance(1_000)
    assert [each.take() for each in waiting] == [[[1]]] * 5
    assert not listed


def test_many_indexes_of_one_prefix_do_not_multiply_the_cost_of_a_write(
    make_cluster: Maker, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask(CREATE, *further_indexes(9), "FT.CREATE other PREFIX 1 o: SCHEMA t TAG")
    cluster.advance(10)
    request.getfixturevalue("slowly")
    monkeypatch.setattr(indexing, "BACKLOG_KEYS", 20)
    fill(client, 5)
    indexes = client.node.parts.indexing.indexer.indexes.values()
    assert sum(len(index.dirty) for index in indexes) <= len(indexes)
    assert info(client)["search_dirty_keys"] == "50"
    assert info(client)["search_writers_slowed"] == "1"
    assert client.ask("FT.SEARCH other *", COUNT) == [[0]]
    cluster.advance(1000)
    assert client.take() == [[5]]
    assert info(client)["search_documents"] == "50"


@pytest.mark.parametrize("drop", ["FT.DROPINDEX i", "FLUSHALL"])
def test_a_dropped_index_is_freed_although_it_has_shared_keys(make_cluster: Maker, drop: str) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask(CREATE, *further_indexes(5))
    cluster.advance(100)
    fill(client, 5)
    cluster.advance(100)
    contents = weakref.ref(client.node.parts.indexing.indexer.indexes[b"i"].ensure_contents())
    client.ask(drop)
    cluster.advance(1000)
    assert contents() is None


@pytest.mark.usefixtures("slowly")
@pytest.mark.parametrize("further", [0, 5])
def test_the_replayed_log_is_no_backlog(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, further: int
) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask(CREATE, *further_indexes(further))
    fill(client, 200)
    cluster.crash(client.node.id)
    monkeypatch.setattr(indexing, "BACKLOG_KEYS", 10)
    client = cluster.boot().elect().client()
    assert info(client)["search_indexes_building"] == str(1 + further)
    assert client.ask("HSET d:more t red") == [1]


def test_a_failed_start_of_an_index_loses_no_document(
    cluster: Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise PlantedMemoryError

    with monkeypatch.context() as patch:
        patch.setattr(IndexContents, "__init__", fail)
        client.ask(CREATE)
        fill(client, 3)
        assert client.ask(COUNT, "PING") == []
    cluster.advance(1100)
    assert client.take() == [[3], b"PONG"]
    assert client.node.scheduler.internal_errors.count == 1


def test_an_index_counts_as_memory_of_its_keys(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    node = client.node
    db = node.keyspace.database(0)
    for number in range(600):
        client.raw(b"*4\r\n$4\r\nHSET\r\n$6\r\nd:%04d\r\n$1\r\nv\r\n$4000\r\n%b\r\n" % (number, b"1" * 4000))
    client.ask()
    create = "FT.CREATE i PREFIX 1 d: SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1000 DISTANCE_METRIC L2"
    args = create.encode().split()
    estimate = find(args).allocates(db, args).memory
    with monkeypatch.context() as patch:
        patch.setattr(machine_memory, "available_bytes", lambda *_: 1_000_000)
        node.server.admission.forget()
        assert client.ask(create)[0].startswith("-OOM")

    one_before = _size_of(db, b"d:0001")
    node.server.admission.forget()
    assert client.ask(create) == [b"OK"]
    size = int(info(client)["search_used_memory_indexes"])
    assert 600 * 4000 < size < 2 * estimate < 4 * size
    assert _size_of(db, b"d:0001") > one_before + 4000
    client.ask(*(f"DEL d:{number:04}" for number in range(600)))
    assert int(info(client)["search_used_memory_indexes"]) < size / 20


def test_one_huge_document_does_not_stand_for_many(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.modules.search.commands.definitions.SAMPLED_KEYS", 10)
    client.ask("HSET {d}:first t " + "x" * 60_000, *(f"HSET {{d}}:{number} t x" for number in range(100)))
    args = b"FT.CREATE i SCHEMA t TEXT".split()
    assert find(args).allocates(client.node.keyspace.database(0), args).memory < 200_000


def test_the_doctor_reports_documents_that_failed_to_index(client: Client) -> None:
    def findings() -> list[str]:
        return [each.text for each in search_checks.judge([NodeStatus("node", "host", 1, info(client))])]

    client.ask(CREATE, "HSET d:1 n no-number")
    (text,) = findings()
    assert "cannot find 1 document" in text
    assert "FT.INFO i" in text
    client.ask("HSET d:1 n 1")
    assert not findings()


def test_indexing_pauses_while_the_machine_is_full(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(indexing, "BACKLOG_KEYS", 2)
    monkeypatch.setattr(indexing, "MEMORY_CHECK_NS", 0)
    client = cluster.leader().client()
    client.ask(CREATE)
    fill(client, 10)
    cluster.advance(200)
    with monkeypatch.context() as patch:
        patch.setattr(machine_memory, "available_bytes", lambda *_: -machine_memory.RESERVE // 2)
        assert client.ask("DEL d:0 d:1 d:2 d:3") == [4]
        cluster.advance(200)
        assert info(client)["search_dirty_keys"] == "4"
        assert "too little free memory" in caplog.text
        assert client.ask("DEL d:4") == [1]  # the backlog holds back no writer
        assert client.ask(COUNT) == []
    cluster.advance(1_200)
    assert client.take() == [[5]]


@pytest.mark.parametrize("query", ["FT.AGGREGATE i * LOAD 1 long", "FT.SEARCH i *"])
def test_a_query_takes_no_more_memory_than_the_machine_has(
    client: Client, query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.ask(CREATE)
    for number in range(3):
        client.call(b"HSET", b"d:%d" % number, b"long", b"x" * 300_000)
    monkeypatch.setattr("ironkv.modules.search.state.view.UNCHECKED_BYTES", 100_000)
    with monkeypatch.context() as patch:
        patch.setattr(machine_memory, "available_bytes", lambda *_: -machine_memory.RESERVE)
        assert str(client.ask(query)[0])[:4] == "-OOM"
        assert client.ask(COUNT) == [[3]]
    assert client.ask(query)[0][0] == 3


def test_postings_announce_the_memory_of_their_next_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.modules.search.state.postings.NEXT_TERMS", 100)
    postings = Postings()
    postings.grow(60)
    announced = 0
    for number in range(60):
        expected = postings.growth_bytes
        before = postings.size_bytes
        postings.add(number, [b"%d-%d" % (number, each) for each in range(100)])
        assert postings.size_bytes - before < expected + 15_000
        announced += expected > 0
    assert announced < 10


def test_contents_announce_the_memory_of_their_next_columns(client: Client) -> None:
    fields = " ".join(f"f{number} GEO SORTABLE" for number in range(50))
    client.ask(f"FT.CREATE wide PREFIX 1 wide: SCHEMA {fields}", "HSET wide:0 a 1")
    client.node.cluster.advance(200)
    contents = client.node.parts.indexing.indexer.indexes[b"wide"].ensure_contents()
    value = client.node.keyspace.database(0).find(b"wide:0")
    for number in range(1, 100):
        expected = contents.size_bytes + contents.growth_bytes
        contents.put(b"wide:%d" % number, value)
        assert contents.size_bytes < expected + 3_000
    client.ask("FT.DROPINDEX wide")  # the node has not counted what the test has put there


def test_a_write_notes_its_key_once_however_often_a_prefix_is_repeated(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.ask(f"FT.CREATE i PREFIX 1002 {'d: ' * 1000}d:longer e: SCHEMA t TAG", "HSET d: t red")
    noted = []
    monkeypatch.setattr(LocalIndex, "note", lambda *call: noted.append(call))
    client.ask("HSET d: t blue", "HSET d t blue")
    index = client.node.parts.indexing.indexer.indexes[b"i"]
    assert noted.count((index, b"d:", True)) == 1
    assert {key for _, key, _ in noted} == {b"d:"}


def test_a_key_is_looked_up_once_however_many_lengths_the_prefixes_have(make_cluster: Maker) -> None:
    client = make_cluster(1).boot().elect().client()
    prefixes = " ".join("b" * length for length in range(1, 101))
    client.ask(f"FT.CREATE i PREFIX 100 {prefixes} SCHEMA t TAG")
    parts = []

    class Key(bytes):
        def __getitem__(self, part: Any) -> Any:
            parts.append(part)
            return super().__getitem__(part)

    covered = client.node.parts.indexing.indexer.covered
    assert (0, Key(b"b" * 100)) in covered
    assert (0, Key(b"a" * 100)) not in covered
    assert len(parts) < 10


def test_a_key_finds_all_its_prefixes() -> None:
    words = [bytes(word) for length in range(4) for word in product(b"\0\1\xfe\xff", repeat=length)]
    random = Random(0)
    for _ in range(100):
        prefixes = random.sample(words, random.randrange(30))
        covered = CoveredKeys([SimpleNamespace(definition=SimpleNamespace(prefixes=prefixes))])
        for key in words:
            longest = covered.longest_prefix(key)
            found = [] if longest is None else [each.prefix for each in longest.outwards()]
            assert found == sorted(filter(key.startswith, prefixes), reverse=True)
