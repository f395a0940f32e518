"""Follower behaviour: with `reject` it refuses writes and names the leader. It serves no stale reads."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.local.nodes import FOLLOWER, LEADER
from ironkv.testing import Cluster, NodeSet
from tests.cluster.conftest import CALM, REJECTING, VERY_CALM

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path_factory.mktemp("rejecting"), settings=VERY_CALM | REJECTING) as running:
        yield running


def test_three_nodes_elect_one_leader(shared_cluster: Cluster) -> None:
    shared_cluster.wait_until_level()
    roles = sorted(facts.role for facts in shared_cluster.facts().values() if facts)
    assert roles == [FOLLOWER, FOLLOWER, LEADER]


def test_follower_refuses_writes_and_names_the_leader(shared_cluster: Cluster) -> None:
    leader = shared_cluster.wait_for_leader()
    advice = "(with server.on_follower_write = forward, every node takes writes)"
    wanted = f"-NOTLEADER not leader: the leader is {leader.id} at {leader.address} {advice}\r\n".encode()
    for follower in shared_cluster.followers(leader):
        with follower.connect() as client:
            client.send(("SET", "refused", "x"))
            assert client.socket.recv(1000) == wanted
    with leader.connect() as client:
        assert client.call("EXISTS", "refused") == 0


def test_a_refused_write_does_not_end_the_pipeline(shared_cluster: Cluster) -> None:
    follower = shared_cluster.followers()[0]
    with follower.connect() as client:
        replies = client.pipeline([("PING",), ("SET", "refused", "x"), ("ECHO", "still here")])
    assert [replies[0], replies[2]] == ["PONG", b"still here"]
    assert str(replies[1]).startswith("NOTLEADER ")


def test_followers_serve_the_latest_acknowledged_write(shared_cluster: Cluster) -> None:
    leader = shared_cluster.wait_for_leader()
    others = [node.connect() for node in shared_cluster.followers(leader)]
    try:
        with leader.connect() as writer:
            for i in range(200):
                assert writer.call("SET", "fresh", i) == "OK"
                for reader in others:
                    assert reader.call("GET", "fresh") == str(i).encode()
    finally:
        for reader in others:
            reader.close()


def test_reads_on_any_node_are_never_stale(shared_cluster: Cluster) -> None:
    """Readers move from node to node. No read may miss a value that was acknowledged before it."""
    shared_cluster.write("SET", "rising", 0)
    acknowledged = 0
    stale: list[str] = []
    over = threading.Event()

    def read_around(first: int) -> None:
        clients = [node.connect() for node in shared_cluster.nodes]
        turn = first
        try:
            while not over.is_set() and not stale:
                known = acknowledged
                reply = clients[turn % len(clients)].call("GET", "rising")
                if not isinstance(reply, bytes) or int(reply) < known:
                    stale.append(
                        f"{shared_cluster.nodes[turn % len(clients)].id} said {reply!r} after {known}"
                    )
                turn += 1
        finally:
            for client in clients:
                client.close()

    readers = [threading.Thread(target=read_around, args=(i,)) for i in range(3)]
    for reader in readers:
        reader.start()
    try:
        with shared_cluster.connect_to_leader() as writer:
            for i in range(1, 501):
                assert writer.call("SET", "rising", i) == "OK"
                acknowledged = i
    finally:
        over.set()
        for reader in readers:
            reader.join()
    assert not stale


def test_pipelined_read_sees_the_write_before_it(shared_cluster: Cluster) -> None:
    with shared_cluster.connect_to_leader() as client:
        commands = [
            (verb, "own", i) if verb == "SET" else (verb, "own") for i in range(50) for verb in ("SET", "GET")
        ]
        replies = client.pipeline(commands)
    assert replies == [reply for i in range(50) for reply in ("OK", str(i).encode())]


@pytest.mark.parametrize("reads", ["lease", "read_index"])
def test_paused_leader_serves_no_stale_read_after_its_replacement(tmp_path: Path, reads: str) -> None:
    with Cluster(parent=tmp_path, settings={"raft": {"reads": reads, **CALM["raft"]}}) as cluster:
        _oversleep(cluster)


def _oversleep(cluster: Cluster) -> None:
    sleeper = cluster.wait_for_leader()
    cluster.write("SET", "colour", "red")
    cluster.wait_until_level()
    with sleeper.connect() as asleep:
        assert asleep.call("GET", "colour") == b"red"
        sleeper.pause()
        try:
            # The paused node finds this request in its socket before any message of the new leader.
            asleep.send(("GET", "colour"))
            awake = NodeSet(cluster.followers(sleeper))
            awake.wait_for_leader()  # until then they name the paused node, which would delay the client
            assert awake.write("SET", "colour", "blue") == "OK"
        finally:
            sleeper.resume()
        answer = asleep.read()
        assert answer == b"blue" or isinstance(answer, Exception), answer
    cluster.wait_until_level()
    for node in cluster.nodes:
        with node.connect() as client:
            assert client.call("GET", "colour") == b"blue"
