"""An orderly stop or a transfer costs no request, at a leader, at a follower and through the proxy."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.scripts import LONG_SCRIPT
from tests.support.stopping import VirtualStop
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended

everywhere = pytest.mark.parametrize("place", ["leader", "follower", "proxy"])


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="forward").boot()
    made.elect("node2")
    return made


def _connect(cluster: Cluster, place: str) -> tuple[Client | Application, Callable[[], object]]:
    """Return a client, and a function that gives SIGTERM to the process to which it is connected."""
    if place == "proxy":
        proxy = VirtualProxy(cluster)
        return proxy.client(), proxy.proxy.drain
    node = cluster.leader() if place == "leader" else cluster.followers()[0]
    return node.confirmed_client(), lambda: VirtualStop(node)


def _is_closed(client: Client | Application) -> bool:
    if isinstance(client, Application):
        return client.is_closed
    return client.transport.closed or client.transport.aborted


def _ask(cluster: Cluster, request: str) -> Any:
    return cluster.leader().client().ask(request)[0]


# -- a hand-over


@pytest.mark.sweep
@everywhere
@pytest.mark.parametrize("way", ["SIGTERM", "RAFT TRANSFER", "RAFT TRANSFER FORCE"])
@pytest.mark.parametrize("script_ms", [300, 2_000])
def test_script_and_the_write_behind_it_happen_once_and_in_order(
    cluster: Cluster, place: str, way: str, script_ms: int
) -> None:
    client, _ = _connect(cluster, place)
    old = cluster.leader()
    old.slow_down_scripts(script_ms)
    client.send(LONG_SCRIPT, "RPUSH steps done")
    cluster.advance(100)
    script = old.features.scripts.running
    assert script is not None
    if way == "SIGTERM":
        VirtualStop(old)
    else:
        assert old.client().ask(way) == [b"OK"]
    cluster.advance(1_400)
    assert cluster.leader() is not old, "the transfer waits only for a bounded time"
    assert (script.end is None) == (script_ms == 300 and "FORCE" not in way), "a short script runs only once"
    cluster.advance(1_500)
    assert client.take() == [1, 2]
    assert _ask(cluster, "LRANGE steps 0 -1") == [b"work", b"done"]


def test_script_survives_a_failed_transfer(cluster: Cluster) -> None:
    leader = cluster.leader()
    leader.slow_down_scripts(2_000)
    client = leader.client().send(LONG_SCRIPT, "RPUSH steps done")
    cluster.settle().isolate("node1")
    assert leader.client().ask("RAFT TRANSFER node1 FORCE") == [b"OK"]
    cluster.advance(2_500)
    assert client.take() == [1, 2]


@pytest.mark.parametrize(("script_ms", "steps"), [(3_000, 2), (7_000, 0)])
def test_single_server_runs_nothing_behind_a_cancelled_script(
    make_cluster: Maker, script_ms: int, steps: int
) -> None:
    cluster = make_cluster(1, on_follower_write="forward").boot()
    node = cluster.elect()
    node.slow_down_scripts(script_ms)
    client = node.client().send(LONG_SCRIPT, "RPUSH steps done")
    cluster.settle()
    stop = VirtualStop(node)
    cluster.advance(8_000)
    assert stop.is_over
    assert len(client.take()) == steps
    assert len(node.keyspace.database(0)) == bool(steps)


def test_shutdown_nosave_does_not_wait_for_a_script(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node.slow_down_scripts(3_000)
    node.client().ask(LONG_SCRIPT)
    node.client().ask("SHUTDOWN NOSAVE")
    stop = VirtualStop(node)
    cluster.advance(700)
    assert stop.is_over


# -- a planned close


@everywhere
def test_pipeline_that_arrives_in_pieces_gets_all_replies(cluster: Cluster, place: str) -> None:
    client, stop = _connect(cluster, place)
    assert client.ask("INCR n") == [1]
    stop()
    for _ in range(4):
        cluster.advance(100)
        client.send("GET n", "INCR n")
    cluster.advance(1_000)
    assert client.take() == [b"1", 2, b"2", 3, b"3", 4, b"4", 5]
    assert _is_closed(client)


@everywhere
def test_busy_client_is_closed_between_two_pipelines(cluster: Cluster, place: str) -> None:
    client, stop = _connect(cluster, place)
    stop()
    pipelines = 0
    while not _is_closed(client):
        pipelines += 1
        replies: list[Any] = []
        for _ in range(7):
            client.send("INCR n")
            cluster.advance(20)
        for _ in range(1_000):
            replies += client.take()
            if len(replies) < 7:
                cluster.advance(1)
        assert len(replies) == 7
        assert pipelines < 5
    assert _ask(cluster, "GET n") == b"%d" % (7 * pipelines)


@everywhere
def test_client_that_never_pauses_gets_a_reply_for_each_write_that_happens(
    cluster: Cluster, place: str
) -> None:
    client, stop = _connect(cluster, place)
    stop()
    for _ in range(100):
        if not _is_closed(client):
            client.send("INCR n")
            cluster.advance(10)
    assert _is_closed(client)
    assert _ask(cluster, "GET n") == b"%d" % len(client.take())


@everywhere
@pytest.mark.parametrize("blocking", ["BLPOP jobs 0", "BLPOP jobs 60", "XREAD BLOCK 0 STREAMS s $"])
def test_blocking_command_within_a_pipeline_times_out(cluster: Cluster, place: str, blocking: str) -> None:
    client, stop = _connect(cluster, place)
    client.send("INCR n", blocking, "INCR n", blocking)
    cluster.advance(100)
    stop()
    cluster.advance(2_000)
    assert client.take() == [1, None, 2, None]
    assert _is_closed(client)


@everywhere
def test_blocking_command_within_a_pipeline_may_still_get_an_element(cluster: Cluster, place: str) -> None:
    client, stop = _connect(cluster, place)
    client.send("INCR n").send("BLPOP jobs 0", "INCR n", "BLPOP jobs 0")
    cluster.advance(100)
    _ask(cluster, "RPUSH jobs a")
    stop()
    cluster.advance(700)
    _ask(cluster, "RPUSH jobs b")
    cluster.advance(100)
    assert client.take() == [1, [b"jobs", b"a"], 2, [b"jobs", b"b"]]


@everywhere
def test_worker_that_only_blocks_is_closed_without_a_reply(cluster: Cluster, place: str) -> None:
    """Its library sends the command again, whereas the application expects no null from `BLPOP jobs 0`."""
    client, stop = _connect(cluster, place)
    assert client.ask("INCR n", "INCR n") == [1, 2]
    client.ask("BLPOP jobs 0", "INCR n")
    stop()
    cluster.advance(600)
    assert (client.take(), _is_closed(client)) == ([], True)
    _ask(cluster, "RPUSH jobs a")
    assert (_ask(cluster, "LLEN jobs"), _ask(cluster, "GET n")) == (1, b"2")


def test_paused_client_does_not_delay_the_stop(cluster: Cluster) -> None:
    node = cluster.followers()[0]
    client = node.confirmed_client()
    client.ask("CLIENT PAUSE 60000 WRITE")
    client.ask("INCR n")
    stop = VirtualStop(node)
    cluster.advance(2_000)
    assert stop.is_over
    assert _ask(cluster, "GET n") is None


# -- the rest of the cluster during a slow stop


def _stop_slowly(node: VirtualNode) -> VirtualStop:
    """Begin a stop that waits for one client until its deadline."""
    node.confirmed_client().connection.suspend("a long request")
    return VirtualStop(node)


def test_stopping_follower_that_is_elected_hands_over_again(cluster: Cluster) -> None:
    client, _ = _connect(cluster, "proxy")
    stop = _stop_slowly(cluster.nodes["node1"])
    cluster.advance(300)
    assert _ask(cluster, "RAFT TRANSFER node1") == b"OK"
    client.send("INCR n")
    cluster.advance(300)
    assert cluster.leader().id != "node1"
    assert client.take() == [1]
    assert not stop.is_over


@pytest.mark.parametrize("frozen", ["node1", "node3"])
def test_stop_tries_another_follower_after_a_failed_transfer(cluster: Cluster, frozen: str) -> None:
    client, _ = _connect(cluster, "proxy")
    old = cluster.leader()
    cluster.nodes[frozen].pause()
    _stop_slowly(old)
    client.send("INCR n")
    cluster.advance(600)
    assert not old.leading
    assert client.take() == [1]


@pytest.mark.parametrize("node", ["node1", "node2", "node3"])
def test_subscriber_of_a_proxy_does_not_wait_for_a_stopping_node(cluster: Cluster, node: str) -> None:
    client, _ = _connect(cluster, "proxy")
    client.ask("SUBSCRIBE a")
    _stop_slowly(cluster.nodes[node])
    cluster.advance(1_000)
    client.take()
    client.send("SUBSCRIBE b")
    cluster.advance(100)
    assert client.take() == [[b"subscribe", b"b", 2]]


def test_stopping_nodes_do_not_keep_the_leadership_among_themselves(make_cluster: Maker) -> None:
    cluster = make_cluster(5, on_follower_write="forward").boot()
    stopping = [cluster.nodes["node2"], cluster.elect("node1")]
    for node in stopping:
        _stop_slowly(node)
    cluster.advance(300)
    assert cluster.leader() not in stopping


def test_one_node_serves_the_others_if_all_stop(cluster: Cluster) -> None:
    clients = [node.confirmed_client() for node in cluster.nodes.values()]
    for node in cluster.nodes.values():
        _stop_slowly(node)
    for client in clients:
        client.send("INCR n")
    cluster.advance(1_000)
    assert sorted(client.take() for client in clients) == [[1], [2], [3]]


def test_leader_without_a_successor_serves_proxies_until_its_clients_are_closed(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    client, _ = _connect(cluster, "proxy")
    assert client.ask("INCR n") == [1]
    _stop_slowly(node)
    cluster.advance(1_000)
    assert client.ask("INCR n") == [2]


@pytest.mark.parametrize("place", ["follower", "proxy"])
@pytest.mark.parametrize("paused", ["node1", "node2"])
def test_short_pause_of_writes_cuts_no_pipeline(cluster: Cluster, place: str, paused: str) -> None:
    """Each transfer is such a pause. The first INCR has its reply before the rest of its pipeline arrives."""
    client, stop = _connect(cluster, place)
    assert client.ask("INCR n") == [1]
    cluster.nodes[paused].client().ask("CLIENT PAUSE 600 WRITE")
    stop()
    client.send("INCR n")
    cluster.advance(1_000)
    assert client.take() == [2]
