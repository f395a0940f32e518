"""An extraction that overruns its time, or raises an exception, breaks one index on one node."""

import sys
from unittest import mock

import pytest

from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.cli.failure import Refused
from ironkv.errors import CommandError
from ironkv.modules.migration.cli import index_copy
from ironkv.modules.search import checks as search_checks
from ironkv.modules.search.commands.views import view_of
from ironkv.modules.search.state.extraction_timer import LIMIT_S
from ironkv.state.commands.table import find
from ironkv.state.keyspace.draft import Draft
from tests.modules.search.node.requests import COUNT, CREATE, fill, further_indexes, info, pairs
from tests.support.exceptions import PlantedMemoryError
from tests.support.indexes import POISON, plant
from tests.support.scripts import LONG
from tests.support.virtual_cluster import Client, Cluster, VirtualNode

BROKEN = "-ERR the index i is broken on this node, because indexing the key d:bad "


def compute(node: VirtualNode, cpu_s: float, elapsed_s: float = 0.1) -> None:
    """Use processor time, with a signal after each tenth of a second of it."""
    for _ in range(round(10 * cpu_s)):
        node.cluster.clock.ns += 100_000_000
        node.busy_signal.on_blocked(sys._getframe(), elapsed_s, elapsed_s)


@pytest.fixture
def client(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> Client:
    """Return a client of a node whose index `i` is broken."""
    plant(monkeypatch, lambda: compute(node, 2 * LIMIT_S))
    made = node.client()
    made.ask(CREATE, *further_indexes(1))
    fill(made, 3)
    made.ask(POISON)
    return made


def test_queries_fail_with_the_reason_and_all_else_goes_on(client: Client) -> None:
    for query in (COUNT, "FT.AGGREGATE i *", "FT.TAGVALS i t"):
        assert client.ask(query)[0].startswith(BROKEN + "took more than 3 s")
    assert BROKEN[1:] in str(client.ask("MULTI", "SET a 1", COUNT, "EXEC")[-1][1])
    fill_more = [f"HSET d:more{number} t red" for number in range(3)]
    assert client.ask(*fill_more, "FT.SEARCH further0 * LIMIT 0 0") == [1, 1, 1, [7]]
    assert info(client)["search_dirty_keys"] == info(client)["search_indexes_building"] == "0"
    assert client.ask("FT.DROPINDEX i DD")[0].startswith(BROKEN)
    assert client.ask("FT.DROPINDEX i", "EXISTS d:0 d:bad") == [b"OK", 2]
    assert info(client)["search_broken_indexes"] == "0"


def test_the_doctor_names_the_index_and_only_ft_info_the_key(client: Client) -> None:
    (finding,) = search_checks.judge([NodeStatus("n1", "host", 1, info(client))])
    assert "the index i is broken on n1" in finding.text
    assert "d:bad" not in str(info(client))
    described = pairs(client.ask("FT.INFO i")[0])
    assert described[b"indexing"] == 1
    assert pairs(described[b"Index Errors"])[b"last indexing error key"] == b"d:bad"


@pytest.mark.parametrize("further", [0, 6], ids=["own dirty keys", "shared keys"])
@pytest.mark.parametrize(
    ("remedy", "count"),
    [("HSET d:bad t red", 5), ("DEL d:bad", 4), ("RENAME d:bad other", 4), ("PEXPIRE d:bad 1", 4)],
)
def test_the_index_recovers_when_the_key_changes(
    client: Client, remedy: str, count: int, further: int
) -> None:
    client.ask(*further_indexes(further), "HSET d:meanwhile t red", "EXPIRE d:bad 100", "HSET d:bad n 2")
    assert client.ask(COUNT)[0].startswith(BROKEN)
    client.ask(remedy)
    client.node.cluster.advance(3_000)
    assert client.ask(COUNT) == [[count]]


def test_a_query_right_behind_the_remedy_waits_for_the_index(client: Client) -> None:
    client.ask(*further_indexes(6))
    assert client.ask("DEL d:bad", COUNT) == [1, [3]]


def test_an_exception_breaks_the_index_on_its_node_only(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    faults = [PlantedMemoryError]

    def fail_once() -> None:
        if faults:
            raise faults.pop()

    plant(monkeypatch, fail_once)
    cluster.leader().client().ask(CREATE, POISON)
    cluster.advance(200)
    clients = [node.client().send(COUNT) for node in cluster.nodes.values()]
    cluster.advance(200)
    replies = [str(each.take()[0]) for each in clients]
    assert sorted(reply.startswith(BROKEN + "failed with") for reply in replies) == [False, False, True]
    assert replies.count("[1]") == 2


def test_a_starved_node_and_many_slow_documents_break_no_index(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch, lambda: compute(node, LIMIT_S / 2, elapsed_s=60.0))
    client = node.client()
    client.ask(*(f"HSET d:{number} t poison n 1" for number in range(5)), CREATE)
    node.cluster.advance(200)
    assert client.ask(COUNT) == [[5]]


def test_a_query_fails_if_a_document_of_its_draft_overruns(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch, lambda: compute(node, 2 * LIMIT_S))
    node.client().ask(CREATE)
    draft = Draft(node.keyspace, node.keyspace.now_ms, node.keyspace.applied_index + 1)
    draft.applying = True
    write = POISON.encode().split()
    find(write).handler(draft.database(0), write, draft.now_ms)
    with pytest.raises(CommandError, match="indexing the key d:bad for this query took more than 3 s"):
        view_of(draft.database(0), b"i")
    assert node.client().ask(COUNT) == [[0]]


@pytest.mark.parametrize("read", [COUNT, "FT.INFO i"])
def test_a_read_that_indexes_leaves_the_thread_of_scripts(node: VirtualNode, read: str) -> None:
    """Only the event loop gets the signal that ends an extraction."""
    client = node.client()
    client.ask(CREATE)
    scheduler = node.group.scheduler
    with mock.patch.object(scheduler, "run_on_loop", wraps=scheduler.run_on_loop) as run_on_loop:
        client.ask("MULTI", POISON)
        client.call(b"EVAL", LONG.encode(), b"0")
        client.send(read, "EXEC")
        node.cluster.advance(200)
    assert run_on_loop.called


def test_a_migration_does_not_switch_to_a_broken_index(client: Client) -> None:
    with (
        mock.patch.object(index_copy, "run_command", return_value=client.ask("INFO search")[0]),
        pytest.raises(Refused, match="the search index i is broken"),
    ):
        index_copy.wait_until_indexed(mock.Mock())
