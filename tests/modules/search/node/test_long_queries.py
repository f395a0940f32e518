"""Every node ends a query or a JSON read that takes too long, because no estimate can refuse it cheaply."""

import sys
from typing import Any

import pytest

from ironkv.modules.search.state.evaluation import Evaluator
from tests.modules.search.node.requests import COUNT, CREATE
from tests.server.long_reads import READ_LIMIT_S, grow, is_ended, signal, slow_down
from tests.support.virtual_cluster import Client, Maker, VirtualNode


def node_with_role(make_cluster: Maker, role: str) -> VirtualNode:
    cluster = make_cluster(1 if role == "single" else 3, on_follower_write="forward").boot()
    leader = cluster.elect()
    leader.client().ask(CREATE)
    cluster.advance(200)
    return cluster.followers()[0] if role == "follower" else leader


def slow_queries(monkeypatch: pytest.MonkeyPatch, node: VirtualNode, seconds: float) -> None:
    """Let each query block the event loop of a node for so long, as far as its signal can tell."""
    matches = Evaluator.matches

    def slow(*arguments: Any) -> Any:
        signal(node, sys._getframe(), seconds)
        return matches(*arguments)

    monkeypatch.setattr(Evaluator, "matches", slow)


def ask(client: Client, *commands: str) -> list[Any]:
    client.send(*commands).node.cluster.advance(600)
    return client.take()


@pytest.mark.parametrize("role", ["follower", "single"])
def test_a_query_ends_after_the_limit_for_reads(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    node = node_with_role(make_cluster, role)
    client = node.client()
    slow_queries(monkeypatch, node, READ_LIMIT_S)
    (error,) = ask(client, COUNT)
    assert is_ended(error)
    assert "limits.max_read_work_ms" in error
    for setting in (5_001, 0):
        assert ask(client, f"CONFIG SET limits.max_read_work_ms {setting}", COUNT) == [b"OK", [0]]


@pytest.mark.parametrize("role", ["leader", "single"])
def test_a_query_ends_once_it_has_taken_the_free_memory(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    node = node_with_role(make_cluster, role)
    client = node.client()
    slow_queries(monkeypatch, node, 0.2)
    assert ask(client, COUNT) == [[0]]
    matches = Evaluator.matches

    def growing(*arguments: Any) -> Any:
        grow(node, sys._getframe(), [0, 1 << 20], free=-1)
        return matches(*arguments)

    monkeypatch.setattr(Evaluator, "matches", growing)
    assert str(ask(client, COUNT)[0]).startswith("-OOM")


def test_json_reads_of_a_pipeline_take_turns_and_those_of_a_transaction_share_the_time(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = node_with_role(make_cluster, "single")
    client = node.client()
    slow_down(monkeypatch, node, b"slow", 0.6 * READ_LIMIT_S)
    assert client.ask(*["JSON.GET slow $..a"] * 3) == [None]
    assert ask(client, "PING") == [None, None, b"PONG"]
    replies = ask(client, "MULTI", *["JSON.GET slow $..a"] * 3, "EXEC")[-1]
    assert [*map(is_ended, replies)] == [False, True, True]


@pytest.mark.parametrize("role", ["leader", "single"])
def test_a_query_ends_although_its_transaction_runs_in_the_script_thread(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    node = node_with_role(make_cluster, role)
    monkeypatch.setattr("ironkv.server.budget.SLICE_NS", 0)
    slow_queries(monkeypatch, node, READ_LIMIT_S)
    script = "EVAL return(redis.call('INCR','a')) 0"
    *_, refusal, value = ask(node.client(), "MULTI", script, COUNT, "INCR a", "EXEC", "GET a")
    assert is_ended(refusal.removeprefix("-EXECABORT Transaction discarded because of: "))
    assert value is None
