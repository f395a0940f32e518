"""A follower of one version serves its own clients with leaders of the other version.

A node closes its link to a peer whose message it cannot decode, and the requests are then resumed. That
would hide the fault from the clients, so each test also checks the nodes' logs.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import TIMEOUT, Cluster, Node, surroundings, wait_for
from tests.cluster.conftest import VERY_CALM
from tests.support.upgrades import SETTINGS, ReplaceableProxy, has_one_digest, install, make_leader
from tests.support.write_load import WriteLoad
from tests.upgrade import PREVIOUS_COMMIT, environment_of

pytestmark = pytest.mark.nightly


@pytest.fixture(scope="module", params=["old follower", "new follower"])
def mixed(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Return a cluster whose first node runs another version than the other two."""
    folder = tmp_path_factory.mktemp("mixed")
    previous = environment_of(PREVIOUS_COMMIT, folder)
    with Cluster(parent=folder, settings={**SETTINGS, **VERY_CALM}, environment=previous) as cluster:
        make_leader(cluster, cluster.nodes[1 if request.param == "new follower" else 0])
        for node in cluster.nodes[:1] if request.param == "new follower" else cluster.nodes[1:]:
            install(cluster, node, surroundings())
        yield cluster


@pytest.fixture
def follower(mixed: Cluster) -> Node:
    return mixed.nodes[0]


@pytest.fixture(autouse=True)
def leader(mixed: Cluster) -> Iterator[Node]:
    make_leader(mixed, mixed.nodes[1])
    mixed.write("FLUSHALL")
    yield mixed.nodes[1]
    wait_for(lambda: has_one_digest(mixed), "all nodes have the same digest")
    for node in mixed.nodes:
        log = node.log_path.read_text()
        assert [word for word in ("Traceback", "malformed", " rejected: ") if word in log] == [], (
            node.log_path
        )


@pytest.fixture
def client(follower: Node) -> Iterator[Client]:
    with follower.connect(TIMEOUT) as connection:
        yield connection


def wait_until_blocked(node: Node, count: int) -> None:
    with node.connect() as client:
        wait_for(lambda: info(client.call("INFO", "clients"))["blocked_clients"] == str(count), "blocking")


def test_pipeline_with_reads_and_an_error(client: Client) -> None:
    requests = [["SELECT", 2], ["SET", "k", "v"], ["GET", "k"], ["INCR", "k"], ["DEL", "k"], ["WAIT", 2, 0]]
    *before, error, deleted, replicas = client.pipeline(requests)
    assert (before, error.code, deleted, replicas) == (["OK", "OK", b"v"], "ERR", 1, 2)


def test_large_request_and_reply(client: Client) -> None:
    value = bytes(range(256)) * 40_000
    assert client.pipeline([["SET", "k", value], ["GETDEL", "k"]]) == ["OK", value]


def test_expiry(client: Client) -> None:
    client.call("SET", "k", "v", "PX", 50)
    wait_for(lambda: client.call("GET", "k") is None, "the key expires")


def test_watched_transaction(mixed: Cluster, client: Client) -> None:
    transaction = [["MULTI"], ["INCR", "k"], ["EXEC"]]
    client.call("WATCH", "k")
    assert client.pipeline(transaction)[-1] == [1]
    client.call("WATCH", "k")
    mixed.write("INCR", "k")
    assert client.pipeline(transaction)[-1] is None
    client.call("WATCH", "k")
    mixed.write("INCR", "k")
    client.call("UNWATCH")
    assert client.pipeline(transaction)[-1] == [4]


def test_script_and_tracking_of_the_keys_that_it_reads(mixed: Cluster, client: Client) -> None:
    script = "redis.call('GET', 'read'); return redis.call('INCR', 'written')"
    client.call("HELLO", 3)
    client.call("CLIENT", "TRACKING", "ON")
    assert client.call("EVALSHA", client.call("SCRIPT", "LOAD", script), 0) == 1
    mixed.write("SET", "read", 1)
    assert client.read() == [b"invalidate", [b"read"]]


def test_permissions(mixed: Cluster, client: Client) -> None:
    mixed.write("ACL", "SETUSER", "app", "reset", "on", ">secret", "~app:*", "+@all")
    client.authenticate("secret", "app")
    assert client.call("SET", "app:k", 1) == "OK"
    with pytest.raises(ErrorReply, match="key"):
        client.call("EVAL", "return redis.call('SET', 'other', 1)", 0)


def test_ends_of_a_blocked_command(mixed: Cluster, follower: Node, client: Client) -> None:
    assert client.call("BLPOP", "jobs", 0.05) is None
    number = client.call("CLIENT", "ID")
    client.send(["BLPOP", "jobs", 0])
    wait_until_blocked(follower, 1)
    with follower.connect() as other:
        wait_for(lambda: other.call("CLIENT", "UNBLOCK", number), "the client is unblocked")
    assert client.read() is None

    client.send(["BLPOP", "jobs", 0])
    wait_until_blocked(follower, 1)
    client.socket.shutdown(socket.SHUT_WR)
    wait_until_blocked(follower, 0)
    mixed.write("LPUSH", "jobs", "job")
    assert mixed.write("LLEN", "jobs") == 1


def test_messages_pass_in_both_directions(leader: Node, follower: Node) -> None:
    for channel, source, target in (("down", leader, follower), ("up", follower, leader)):
        with source.connect(TIMEOUT) as publisher, target.connect(TIMEOUT) as subscriber:
            subscriber.call("SUBSCRIBE", channel)
            assert publisher.pipeline([["PUBLISH", channel, number] for number in range(3)]) == [1] * 3
            assert [subscriber.read()[-1] for _ in range(3)] == [b"0", b"1", b"2"]


def test_a_follower_counts_a_proxys_mixed_subscriptions(mixed: Cluster, client: Client) -> None:
    with ExitStack() as stack:
        proxy = ReplaceableProxy(stack, mixed, "new", surroundings())
        subscriber = stack.enter_context(proxy.connect())
        subscriber.call("SUBSCRIBE", "old")
        replies = subscriber.pipeline([["SUBSCRIBE", "new"], ["UNSUBSCRIBE", "old"]])
        assert replies == [[b"subscribe", b"new", 2], [b"unsubscribe", b"old", 1]]
        counts = [b"old", 0, b"new", 1]
        wait_for(lambda: client.call("PUBSUB", "NUMSUB", "old", "new") == counts, "the follower counts")
        assert client.pipeline([["PUBLISH", "old", "x"], ["PUBLISH", "new", "y"]]) == [0, 1]
        assert subscriber.read() == [b"message", b"new", b"y"]


def test_requests_survive_a_transfer_a_stop_and_a_crash(
    mixed: Cluster, follower: Node, client: Client
) -> None:
    _, second, third = mixed.nodes
    with WriteLoad([partial(follower.connect, TIMEOUT)] * 4) as load:
        for end in (partial(make_leader, mixed, third), second.stop, second.kill):
            make_leader(mixed, second)
            client.send(["BLPOP", "jobs", 0])
            wait_until_blocked(follower, 1)
            load.wait_acknowledged(100)
            end()
            mixed.start()
            mixed.write("LPUSH", "jobs", "job")
            assert client.read() == [b"jobs", b"job"]
    assert load.errors == []
    assert load.check(client, exact=True) == []
