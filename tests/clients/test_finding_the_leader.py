"""Leader discovery: unmodified Redis Cluster and Sentinel clients find the leader and its successor."""

import contextlib
import signal
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.cluster import ClusterNode, RedisCluster
from redis.sentinel import Sentinel

from ironkv.testing import Cluster, wait_for
from tests.clients.crew import run
from tests.clients.failover import LIBRARIES, NodeWriter, PythonWriter
from tests.profiles import in_turn
from tests.programs import ANY_REDIS, NODE
from tests.support.real_nodes import CALM

pytestmark = pytest.mark.system


def _kill_the_leader(cluster: Cluster, start: Callable[[], list[Any]]) -> None:
    """Kill the leader under load. All writers must continue, and no acknowledged write may be lost."""
    writers: list[Any] = []
    leader = cluster.wait_for_leader()
    try:
        writers += start()
        for writer in writers:
            writer.wait_for_more()
        leader.stop(signal.SIGKILL)
        cluster.wait_for_leader(other_than=leader)
        for writer in writers:
            writer.wait_for_more()
    finally:
        for writer in writers:
            writer.end()
        leader.start()
        cluster.wait_until_level()
    with cluster.connect_to_leader() as client:
        for writer in writers:
            keys = [f"{writer.name}:{i}" for i in writer.done]
            assert client.call("EXISTS", *keys) == len(keys), writer.name


@pytest.fixture(scope="module")
def redirecting(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {**CALM, "server": {"on_follower_write": "redirect"}}
    with Cluster(parent=tmp_path_factory.mktemp("redirect"), settings=settings) as running:
        yield running


@pytest.fixture(scope="module")
def watched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {**CALM, "server": {"on_follower_write": "readonly"}}
    with Cluster(parent=tmp_path_factory.mktemp("sentinel"), settings=settings) as running:
        yield running


def _ports(cluster: Cluster) -> list[int]:
    """Return the ports, those of followers first, so that clients have to look for the leader."""
    leader = cluster.wait_for_leader()
    return [node.port for node in sorted(cluster.nodes, key=lambda node: node is leader)]


# -- Redis Cluster


def test_follower_redirects_to_the_leader_with_moved(redirecting: Cluster) -> None:
    leader = redirecting.wait_for_leader()
    for follower in redirecting.followers(leader):
        with redis.Redis(port=follower.port, decode_responses=True) as client:
            with pytest.raises(redis.ResponseError, match=rf"^(MOVED )?12182 {leader.address}$"):
                client.set("foo", "bar")
            with pytest.raises(redis.ResponseError, match=rf"^(MOVED )?12182 {leader.address}$"):
                client.execute_command("EVAL", "return 1", 1, "{foo}bar")
            with pytest.raises(redis.ResponseError, match="SELECT is not allowed in cluster mode"):
                client.execute_command("SELECT", 1)
            assert client.info("cluster") == {"cluster_enabled": 1}
            assert client.execute_command("ASKING") in ("OK", True)


def test_select_is_refused_in_transactions(redirecting: Cluster) -> None:
    with redirecting.connect_to_leader() as client:
        for words in (("MULTI",), ("SELECT", "1"), ("SET", "one database", "1")):
            client.call(*words)
        assert "SELECT is not allowed in cluster mode" in str(client.call("EXEC"))
        assert client.call("GET", "one database") == b"1"


def _has_links(client: redis.Redis, count: int) -> bool:
    return len(client.execute_command("CLUSTER LINKS")) >= count


def test_cluster_links_lists_all_connections(redirecting: Cluster) -> None:
    """Nodes connect to each other in both directions. CLUSTER NODES shows the same ids."""
    redirecting.wait_until_level()
    for node in redirecting.nodes:
        with redis.Redis(port=node.port, decode_responses=True, protocol=3) as client:
            # Followers are level without a connection to each other, and dial again only after a pause.
            count = 2 * (len(redirecting.nodes) - 1)
            wait_for(partial(_has_links, client, count), f"{node.id} has all its connections")
            links = client.execute_command("CLUSTER LINKS")
            nodes = client.cluster("NODES").values()
        others = {each["node_id"] for each in nodes if "myself" not in each["flags"]}
        assert [link["direction"] for link in links] == ["to", "from"] * len(others)
        assert {(link["direction"], link["node"]) for link in links} == {*product(("to", "from"), others)}
        assert all(isinstance(link["create-time"], int) for link in links)


def test_redis_cli_follows_redirects(redirecting: Cluster, tmp_path: Path) -> None:
    follower = redirecting.followers()[0]
    said = run(
        [ANY_REDIS.require().program("cli"), "-c", "-p", str(follower.port), "SET", "by redis-cli", "1"],
        tmp_path,
    )
    assert said.strip() == "OK"


@pytest.mark.slow
def test_clients_of_redis_cluster_follow_a_failover(redirecting: Cluster, tmp_path: Path) -> None:
    ports = _ports(redirecting)

    def start() -> list[Any]:
        nodes = [ClusterNode("127.0.0.1", port) for port in ports]
        writers: list[Any] = [PythonWriter("redis-py cluster", RedisCluster(startup_nodes=nodes))]
        if NODE.find():
            writers += (
                NodeWriter(library, "cluster", ports, tmp_path)
                for library in in_turn(LIBRARIES, 0, parts_in_ci=2)
            )
        return writers

    _kill_the_leader(redirecting, start)
    NODE.require()  # the test is complete only with those clients


# -- Sentinel


@pytest.mark.slow
def test_clients_of_sentinel_follow_a_failover(watched: Cluster, tmp_path: Path) -> None:
    ports = _ports(watched)

    def start() -> list[Any]:
        sentinel = Sentinel([("127.0.0.1", port) for port in ports], min_other_sentinels=2)
        assert len(sentinel.discover_slaves("mymaster")) == 2
        writers: list[Any] = [PythonWriter("redis-py sentinel", sentinel.master_for("mymaster"))]
        if NODE.find():
            writers += (
                NodeWriter(library, "sentinel", ports, tmp_path)
                for library in in_turn(LIBRARIES, 1, parts_in_ci=2)
            )
        return writers

    _kill_the_leader(watched, start)
    NODE.require()  # the test is complete only with those clients


def test_leadership_transfer_is_announced_to_sentinel_clients(watched: Cluster) -> None:
    """The old leader keeps running, so clients learn of the new one only from the old one's replies."""
    old = watched.wait_for_leader()
    new = watched.followers(old)[0]
    sentinel = Sentinel([("127.0.0.1", new.port)])
    master = sentinel.master_for("ironkv-throwaway")
    master.set("before", 1)
    with contextlib.ExitStack() as stack:
        listeners = []
        for node in watched.nodes:
            client = stack.enter_context(redis.Redis(port=node.port, decode_responses=True))
            listener = stack.enter_context(client.pubsub())
            listener.subscribe("+switch-master")
            assert listener.get_message(timeout=30) is not None
            listeners.append(listener)
        with old.connect() as client_of_old:
            client_of_old.call("RAFT", "TRANSFER", new.id)
        for listener in listeners:
            heard = {listener.get_message(timeout=30)["data"] for _ in range(2)}
            assert heard == {
                f"{name} 127.0.0.1 {old.port} 127.0.0.1 {new.port}"
                for name in ("mymaster", "ironkv-throwaway")
            }

    def found() -> bool:
        with contextlib.suppress(redis.ConnectionError):
            return bool(master.set("after", 1))
        return False

    wait_for(found, "the client finds the new leader")
    assert sentinel.discover_master("mymaster") == ("127.0.0.1", new.port)
