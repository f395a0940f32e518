"""Messages in the log: every node delivers them to its own subscribers when it applies their entry."""

from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.scripts.runner import Runner
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.scripting.effects import MESSAGE, as_redis_commands
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.table import find
from tests.support.virtual_cluster import Client, Cluster, Maker

SCRIPT = ["EVAL", "return redis.call('publish', 'c', 'm')", "0"]
HEARD = [b"message", b"c", b"m"]


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    """Return a cluster in which every run logs its messages."""
    plain = Runner._context

    def logging(*args: Any) -> Context:
        context = plain(*args)
        context.logs_messages = True
        return context

    monkeypatch.setattr(Runner, "_context", logging)
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


def subscribers(cluster: Cluster, request: str = "SUBSCRIBE c") -> list[Client]:
    clients = [node.client() for node in cluster.nodes.values()]
    for client in clients:
        client.ask(request)
    return clients


def test_message_of_a_script_waits_for_the_commit_and_arrives_once(cluster: Cluster) -> None:
    clients = subscribers(cluster)
    publisher = cluster.leader().client()
    cluster.isolate("node1")
    publisher.raw(encode(SCRIPT) * 2)  # the first is also applied to the draft of the second
    cluster.settle()
    assert [client.take() for client in clients] == [[], [], []]
    cluster.heal()
    cluster.settle()
    assert [client.take() for client in clients] == [[HEARD, HEARD]] * 3


def test_transaction_keeps_the_order_of_its_messages(cluster: Cluster) -> None:
    clients = subscribers(cluster)
    publisher = cluster.leader().client()
    publisher.raw(b"".join(map(encode, [["MULTI"], ["publish", "c", "first"], SCRIPT, ["EXEC"]])))
    cluster.settle()
    assert [client.take() for client in clients] == [[[b"message", b"c", b"first"], HEARD]] * 3


def test_bare_request_on_a_draft(cluster: Cluster) -> None:
    clients = subscribers(cluster, "SSUBSCRIBE c")
    leader = cluster.leader()
    publisher = leader.client()
    args = [b"SPUBLISH", b"c", b"m"]
    run = leader.features.scripts.on_draft(publisher.connection, find(args), args)
    leader.group.submit_item(publisher.connection, run, FREE)
    cluster.settle()
    assert [client.take() for client in clients] == [[[b"smessage", b"c", b"m"]]] * 3
    assert publisher.take() == [3]


def test_restarted_node_does_not_deliver_again(cluster: Cluster) -> None:
    cluster.leader().client().raw(encode(SCRIPT))
    cluster.settle().crash("node2")
    cluster.isolate("node2")
    late = cluster.boot("node2").nodes["node2"].client().send("SUBSCRIBE c")
    cluster.heal()
    cluster.advance(1000)
    assert late.take() == [[b"subscribe", b"c", 1]]


def test_entries_that_replace_the_journal_of_a_restarted_node_are_no_replay(cluster: Cluster) -> None:
    cluster.isolate("node1")
    for _ in range(8):
        cluster.nodes["node1"].client().ask("SET never committed")
    cluster.crash("node1")
    cluster.heal(lose=True)
    leader = cluster.elect()
    restarted = cluster.boot("node1").nodes["node1"]
    cluster.advance(500)
    assert restarted.group.replayed > leader.state_machine.applied + 1
    client = restarted.client()
    client.ask("SUBSCRIBE c")
    leader.client().raw(encode(SCRIPT))
    cluster.advance(100)
    assert client.take() == [HEARD]


def test_offline_tools_show_the_request() -> None:
    effects = [0, [MESSAGE, 0, b"c", b"m"], [MESSAGE, 1, b"c", b"m"]]
    assert [*as_redis_commands(effects)] == [0, [b"PUBLISH", b"c", b"m"], [b"SPUBLISH", b"c", b"m"]]
