"""Forwarding: a follower accepts all commands from clients that know nothing of the cluster."""

import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest
import redis

from ironkv.testing import Cluster, Node, wait_for
from tests.support.real_nodes import CALM

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def forwarding(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {**CALM, "server": {"on_follower_write": "forward"}}
    with Cluster(parent=tmp_path_factory.mktemp("forward"), settings=settings) as running:
        yield running


@pytest.fixture
def follower(forwarding: Cluster) -> Node:
    return forwarding.followers()[0]


@pytest.fixture
def client(follower: Node) -> Iterator[Any]:
    with redis.Redis(port=follower.port, decode_responses=True) as client:
        client.flushall()
        yield client


def test_a_pipeline_keeps_its_order(client: Any) -> None:
    pipeline = client.pipeline(transaction=False)
    for i in range(300):
        pipeline.set("a", i).get("a").execute_command("SET", "no value")
        if i % 100 == 0:
            pipeline.ping()
    replies = pipeline.execute(raise_on_error=False)
    expected: list[Any] = []
    for i in range(300):
        expected += [True, str(i), "wrong number of arguments for 'set' command"]
        expected += [True] * (i % 100 == 0)
    assert [str(each) if isinstance(each, Exception) else each for each in replies] == expected


def test_transactions_and_watch_work(client: Any, forwarding: Cluster) -> None:
    with forwarding.connect_to_leader() as other, client.pipeline() as pipeline:
        pipeline.watch("a")
        other.call("SET", "a", "1")
        pipeline.multi()
        pipeline.set("a", "2")
        with pytest.raises(redis.WatchError):
            pipeline.execute()
        pipeline.watch("a")
        assert pipeline.get("a") == "1"
        pipeline.multi()
        pipeline.incr("a").get("a").execute_command("SELECT", 3).set("a", "three")
        assert pipeline.execute() == [2, "2", True, True]
        other.call("SELECT", "3")
        assert other.call("GET", "a") == b"three"
        pipeline.watch("b")
        other.call("SET", "b", "1")
        pipeline.unwatch()
        pipeline.multi()
        pipeline.set("c", "1")
        assert pipeline.execute() == [True]


def test_select_in_a_transaction_stays_in_effect(follower: Node) -> None:
    with follower.connect() as client:
        client.call("FLUSHALL")
        for words in (("MULTI",), ("SELECT", "5"), ("SET", "k", "five")):
            client.call(*words)
        assert client.call("EXEC") == ["OK", "OK"]
        client.call("SET", "k2", "five")
        client.call("SELECT", "0")
        assert client.call("EXISTS", "k", "k2") == 0
        client.call("SELECT", "5")
        assert client.call("EXISTS", "k", "k2") == 2


def test_forwarded_transaction_may_contain_node_local_commands(client: Any) -> None:
    pipeline = client.pipeline()
    pipeline.set("a", "x" * 3_000_000).get("a").execute_command("CLIENT", "GETNAME")
    pipeline.execute_command("WAIT", 0, 0)
    done, value, name, replicas = pipeline.execute()
    assert (done, len(value), name or None) == (True, 3_000_000, None)
    assert replicas in (1, 2)


def test_blocking_pops_and_reads_work(client: Any, forwarding: Cluster, follower: Node) -> None:
    leader = forwarding.wait_for_leader()
    other = next(node for node in forwarding.nodes if node not in (leader, follower))
    with redis.Redis(port=other.port, decode_responses=True) as pusher:
        for wait, serve, expected in (
            (lambda: client.blpop("l", 30), lambda: pusher.rpush("l", "x"), ("l", "x")),
            (lambda: client.bzpopmin("z", 30), lambda: pusher.zadd("z", {"m": 1}), ("z", "m", 1.0)),
            (lambda: client.xread({"s": "$"}, block=30_000)[0][0], lambda: pusher.xadd("s", {"f": "v"}), "s"),
        ):
            said: list[Any] = []
            waiter = threading.Thread(target=lambda wait=wait, said=said: said.append(wait()))
            waiter.start()
            wait_for(lambda: client.info("clients")["blocked_clients"] == 1, "the client blocks")
            wait_for(lambda: _blocked_sessions(leader), "it waits at the leader")
            serve()
            waiter.join(30)
            assert said == [expected]
    assert client.blpop("nothing", 0.1) is None


def _blocked_sessions(leader: Node) -> bool:
    with redis.Redis(port=leader.port) as client:
        return bool(client.info("clients")["total_blocking_keys"])


def test_disconnected_client_pops_nothing(client: Any, follower: Node, forwarding: Cluster) -> None:
    leader = forwarding.wait_for_leader()
    with socket.create_connection(("127.0.0.1", follower.port)) as sock:
        sock.sendall(b"BLPOP q 0\r\n")
        wait_for(lambda: _blocked_sessions(leader), "it waits at the leader")
    wait_for(lambda: not _blocked_sessions(leader), "it waits no more")
    client.rpush("q", "kept")
    assert client.lrange("q", 0, -1) == ["kept"]


def test_client_unblock_ends_a_forwarded_blpop(client: Any, follower: Node, forwarding: Cluster) -> None:
    leader = forwarding.wait_for_leader()
    with follower.connect() as waiting:
        number = waiting.call("CLIENT", "ID")
        waiting.send(("BLPOP", "q", "0"))
        wait_for(lambda: _blocked_sessions(leader), "it waits at the leader")
        assert client.client_unblock(number, error=True)
        assert "UNBLOCKED client unblocked via CLIENT UNBLOCK" in str(waiting.read())


def test_large_values_pass_in_both_directions(client: Any, follower: Node) -> None:
    large = "x" * (10 << 20)
    assert client.set("large", large)
    assert client.getset("large", "small") == large
    with redis.Redis(port=follower.port, protocol=3, decode_responses=True) as third:
        pipeline = third.pipeline()
        pipeline.hset("h", mapping={str(i): "y" * (1 << 20) for i in range(8)}).hgetall("h")
        assert [type(each) if isinstance(each, int) else len(each) for each in pipeline.execute()] == [int, 8]


def test_scripts_run_with_the_rights_of_the_client(client: Any, follower: Node) -> None:
    client.acl_setuser("bob", enabled=True, passwords=["+pw"], keys=["mine:*"], commands=["+@all"])
    wait_for(lambda: "bob" in client.acl_users(), "the user is known here")
    script = "return redis.call('SET', ARGV[1], 1)"
    with redis.Redis(port=follower.port, username="bob", password="pw", decode_responses=True) as bob:
        assert bob.eval(script, 0, "mine:1") == "OK"
        with pytest.raises(redis.ResponseError, match="permission"):
            bob.eval(script, 0, "yours:1")
        with pytest.raises(redis.exceptions.NoPermissionError):
            bob.set("yours:1", 1)
    client.acl_deluser("bob")
    assert client.keys() == ["mine:1"]


def test_messages_reach_every_node(client: Any, forwarding: Cluster) -> None:
    with redis.Redis(port=forwarding.wait_for_leader().port, decode_responses=True) as other:
        with other.pubsub() as listener:
            listener.subscribe("c")
            assert listener.get_message(timeout=30) is not None
            client.publish("c", "from a follower")
            assert listener.get_message(timeout=30)["data"] == "from a follower"
        assert client.wait(1, 30_000) >= 1
