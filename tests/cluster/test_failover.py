"""Failover: nodes are killed, stopped and restarted. Writes continue, and no acknowledged write is lost."""

import select
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Cluster, wait_for
from tests.cluster.conftest import CALM
from tests.profiles import chosen
from tests.support.write_load import WriteLoad

pytestmark = pytest.mark.system


@pytest.mark.smoke
def test_writes_continue_after_the_leader_is_killed(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    with WriteLoad.on(cluster.nodes) as load:
        load.wait_acknowledged(300)
        leader.kill()
        load.wait_acknowledged(300)
        leader.start()
        load.wait_acknowledged(300)
    cluster.wait_until_level()
    for node in cluster.nodes:
        with node.connect() as client:
            assert load.check(client) == []


def test_writes_continue_while_a_follower_is_down(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    with WriteLoad.on(cluster.nodes) as load:
        load.wait_acknowledged(100)
        follower.kill()
        load.wait_acknowledged(300)
        follower.start()
        load.wait_acknowledged(100)
    cluster.wait_until_level()
    assert cluster.wait_for_leader() is leader, "a follower that comes back deposes nobody"
    with follower.connect() as client:
        assert load.check(client) == []


@pytest.fixture
def impatient(tmp_path: Path) -> Iterator[Cluster]:
    """Yield a cluster whose failover timeout is shorter than the test's outage."""
    with Cluster(parent=tmp_path, settings={**CALM, "server": {"failover_timeout_ms": 500}}) as running:
        yield running


def test_a_write_waits_without_a_majority_and_happens_once(impatient: Cluster) -> None:
    cluster = impatient
    leader = cluster.wait_for_leader()
    others = cluster.followers(leader)
    with leader.connect() as client:
        assert client.call("INCR", "count") == 1
        for node in others:
            node.kill()
        client.send(("INCR", "count"))
        wait_for(lambda: cluster.leader() is None, "a leader without a majority steps down")
        assert select.select([client.socket], [], [], 1.0)[0] == [], "answered without a majority"
        for node in others:
            node.start()
        assert client.read() == 2
    assert cluster.write("INCR", "count") == 3


def test_sigterm_hands_leadership_over(cluster: Cluster) -> None:
    leader = cluster.wait_for_leader()
    facts = leader.facts()
    assert facts is not None
    with WriteLoad.on(cluster.nodes) as load:
        load.wait_acknowledged(200)
        leader.terminate()
        successor = cluster.wait_for_leader(other_than=leader)
        load.wait_acknowledged(200)
    assert leader.exit_status() == 0
    after = successor.facts()
    assert after is not None
    assert after.term == facts.term + 1, "handed over in one election, not fought for"
    leader.start()
    cluster.wait_until_level()
    with leader.connect() as client:
        assert load.check(client) == []


def test_leader_stops_cleanly_during_a_transfer_to_a_paused_node(cluster: Cluster) -> None:
    """A rolling restart sends SIGTERM right after `ironkv members transfer`."""
    leader = cluster.wait_for_leader()
    cluster.wait_until_level()
    asleep, awake = cluster.followers(leader)
    asleep.pause()
    try:
        with leader.connect() as operator, leader.connect() as client:
            client.call("PING")
            assert operator.call("RAFT", "TRANSFER", asleep.id) == "OK"
            client.socket.sendall(b"SET held 1\r\n")  # first, because a busy machine may delay this process
            leader.terminate()
            told = client.read()
        assert leader.exit_status() == 0
        assert "Traceback" not in leader.log_path.read_text()
        assert str(told).startswith(("OK", f"NOTLEADER not leader: the leader is {awake.id}")), "not cut off"
    finally:
        asleep.resume()
    cluster.wait_for_leader(other_than=leader)


@pytest.mark.nightly
@pytest.mark.parametrize(  # test_rolling_restart.py has SIGTERM, too
    "how", chosen([signal.SIGTERM, signal.SIGKILL], in_ci=[signal.SIGKILL]), ids=lambda s: s.name
)
def test_no_write_is_lost_when_nodes_restart_in_turn(cluster: Cluster, how: signal.Signals) -> None:
    with WriteLoad.on(cluster.nodes) as load:
        for node in cluster.nodes:
            load.wait_acknowledged(100)
            node.stop(how)
            load.wait_acknowledged(100)
            node.start()
            cluster.wait_until_level()
    with cluster.connect_to_leader() as client:
        assert load.check(client) == []
