"""Where features extend the server: extension points, steps and their wrappers, and observers of replies."""

import pytest

from ironkv.node.features import WRAPPERS
from ironkv.resp.replies import OK
from ironkv.server.client import Client, ReplyMode
from ironkv.server.executor_table import ExecutorTable, Wrapper
from ironkv.server.extension_point import SecondOwner
from ironkv.server.feature import Feature
from ironkv.server.states import Executor
from ironkv.state.commands.table import Args, Command
from tests.node.conftest import Maker
from tests.support.sessions import Sender


def noting(seen: list[str], name: str) -> Wrapper:
    def wrapper(executor: Executor, client: Client, command: Command, args: Args) -> bool:
        seen.append(name)
        return executor(client, command, args)

    return wrapper


def test_wrappers_run_in_the_declared_order_whenever_they_are_added() -> None:
    seen: list[str] = []
    table = ExecutorTable({"GET": lambda *_: False}, (int, str, bytes))
    for feature in (str, bytes, int):
        table.wrap("GET", feature, noting(seen, feature.__name__))
    table.route("GET", lambda *_: True)
    assert table.executors["GET"](None, None, [])
    assert seen == ["int", "str", "bytes"]


def test_a_second_owner_is_refused(make_cluster: Maker) -> None:
    node = make_cluster(1).boot().elect()
    late = Feature(node.server)
    with pytest.raises(SecondOwner, match="on_draft"):
        node.server.writes.on_draft.provide(lambda *_: None)
    with pytest.raises(SecondOwner, match="EXEC"):
        late.route(lambda *_: True, lambda command: command.name == "EXEC")
    with pytest.raises(SecondOwner, match="MULTI"):
        node.server.loop.serve("MULTI", lambda *_: OK)
    with pytest.raises(ValueError, match="WRAPPERS"):
        late.wrap(noting([], ""), lambda command: command.name == "GET")


def test_a_forwarded_pipeline_does_not_bypass_a_new_wrapper(make_cluster: Maker) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    leader = cluster.elect()
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    seen: list[str] = []
    follower.server.loop.executor_table.wrap("INCR", WRAPPERS[0], noting(seen, "INCR"))
    client = follower.client()
    client.send("SET n 1", "INCR n", "GET n", "INCR n")
    cluster.advance(200)
    assert client.take() == [b"OK", 2, b"2", 3]
    assert seen == ["INCR", "INCR"]


def test_an_exception_while_a_group_is_formed_costs_no_reply(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def may_join(command: Command) -> bool:
        if command.name == "DECR":
            raise MemoryError
        return True

    monkeypatch.setattr("ironkv.features.forwarding.grouping._may_join", may_join)
    cluster = make_cluster(3, on_follower_write="forward").boot()
    cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    client.send("SET n 1", "INCR n", "DECR n", "GET n")
    cluster.advance(200)
    assert client.take() == [b"OK", 2, 1, b"1"]


def test_each_observer_sees_the_next_reply_even_if_it_is_dropped(make_cluster: Maker) -> None:
    client = make_cluster(1).boot().elect().client()
    client.ask("CLIENT REPLY OFF")
    seen: list[object] = []
    client.connection.observe_next_reply(seen.append)
    client.connection.observe_next_reply(seen.append)
    assert client.ask("INCR n", "INCR n", "CLIENT REPLY ON") == [b"OK"]
    assert seen == [1, 1]
    assert not client.connection.is_intercepted


def test_a_recording_is_no_mode_of_client_reply(make_cluster: Maker) -> None:
    cluster = make_cluster(3).boot()
    cluster.elect()
    cluster.advance(1_000)
    sender = Sender(cluster)
    client = sender.client()
    connection = client.connection
    assert client.ask(sender.head(1, 2), "INCR n") == [b"OK", 1]
    assert (connection.reply_mode, connection.in_session) == (ReplyMode.ON, True)
    assert client.ask("INCR n") == [2]
    assert (connection.is_intercepted, connection.in_session) == (False, False)
