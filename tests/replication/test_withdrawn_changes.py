"""A change of members whose client has left does not happen, unless it is in the log already."""

import signal
import subprocess
import sys

import pytest

from ironkv.admin.client.connection import maps
from ironkv.replication.members import membership
from ironkv.testing import Cluster, free_ports, wait_for
from tests.support.virtual_proxy import VirtualProxy

NOTHING_CHANGED = f"-{membership.WITHDRAWN}"


@pytest.fixture
def degraded(make_cluster):
    """Return a cluster, its leader and a healthy follower. The other follower is cut off."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    healthy, down = cluster.followers()
    cluster.isolate(down.id)
    cluster.advance(3000)
    return cluster, leader, healthy


def members_after_repair(cluster):
    cluster.heal()
    cluster.advance(5000)
    return len(cluster.leader().core.configuration.everybody)


@pytest.mark.sweep
@pytest.mark.parametrize("leaves", ["half_close", "vanish", None])
@pytest.mark.parametrize("removed", ["leader", "follower"])
@pytest.mark.parametrize("asked", ["leader", "follower", "proxy"])
def test_a_waiting_removal_ends_with_its_client(degraded, asked, removed, leaves):
    cluster, leader, healthy = degraded
    nodes = {"leader": leader, "follower": healthy}
    client = (VirtualProxy(cluster) if asked == "proxy" else nodes[asked]).client()
    client.send(f"RAFT REMOVE {nodes[removed].id}")
    cluster.advance(300)
    assert client.take() == []
    if leaves and asked == "proxy":
        {"half_close": client.end.write_eof, "vanish": client.end.abort}[leaves]()
    elif leaves:
        getattr(client, leaves)()
    cluster.settle()
    assert members_after_repair(cluster) == (3 if leaves else 2)
    if leaves == "half_close":
        assert client.take() == [NOTHING_CHANGED]


@pytest.mark.parametrize("change", ["ADD node8 10.0.0.2 7008 8008", "PROMOTE node9", "REMOVE node9"])
def test_a_change_behind_the_withdrawn_one_does_not_run_either(degraded, change):
    cluster, leader, healthy = degraded
    assert leader.client().ask("RAFT ADD node9 10.0.0.1 7009 8009 STANDBY") == [b"OK"]
    before = leader.core.configuration
    client = healthy.client().send(f"RAFT REMOVE {healthy.id}", f"RAFT {change}")
    cluster.advance(500)
    client.half_close()
    cluster.advance(500)
    assert client.take() == [NOTHING_CHANGED] * 2
    assert leader.core.configuration == before


def test_a_request_in_the_queue_is_withdrawn_without_the_one_in_front(degraded):
    cluster, _, healthy = degraded
    first = healthy.client().send(f"RAFT REMOVE {healthy.id}")
    second = healthy.client().send("RAFT ADD node9 10.0.0.1 7009 8009")
    cluster.advance(500)
    second.half_close()
    cluster.advance(500)
    assert (first.take(), second.take()) == ([], [NOTHING_CHANGED])
    assert members_after_repair(cluster) == 2


def test_a_waiting_removal_ends_with_the_node_that_forwarded_it(degraded):
    cluster, leader, healthy = degraded
    healthy.client().send(f"RAFT REMOVE {healthy.id}")
    cluster.advance(500)
    leader.peer_events.on_disconnect(healthy.id)
    leader.peer_events.on_connect(healthy.id)
    assert members_after_repair(cluster) == 3


def test_a_change_that_is_in_the_log_is_completed_and_reported(make_cluster):
    cluster = make_cluster().boot()
    leader = cluster.elect()
    removed = cluster.followers()[0]
    cluster.isolate(leader.id)
    client = leader.client().send(f"RAFT REMOVE {removed.id}")
    cluster.advance(10)
    client.half_close()
    assert members_after_repair(cluster) == 2
    assert client.take() == [b"OK"]


@pytest.mark.system
@pytest.mark.extended
def test_ctrl_c_withdraws_a_removal_and_says_so():
    with Cluster(3) as cluster:
        leader = cluster.wait_for_leader()
        healthy, down = cluster.followers(leader)
        down.kill()
        with leader.connect() as to_leader, healthy.connect() as to_follower:

            def all_online():
                return all(each["online"] for each in maps(to_leader.call("RAFT", "MEMBERS")))

            wait_for(lambda: not all_online(), "the leader misses a node")
            command = [sys.executable, "-m", "ironkv.cli", "members", "remove", healthy.id, "--yes"]
            with subprocess.Popen([*command, "-p", str(healthy.port)], stderr=subprocess.PIPE) as tool:
                wait_for(lambda: b"cmd=raft|remove" in to_follower.call("CLIENT", "LIST"), "the request")
                tool.send_signal(signal.SIGINT)
                said = tool.communicate(timeout=60)[1]
            cluster.start()
            wait_for(all_online, "the node is back")
            to_leader.call(
                "RAFT", "ADD", "last", "127.0.0.1", *free_ports(2), "STANDBY"
            )  # after earlier changes
            assert healthy.id in [each["id"] for each in maps(to_leader.call("RAFT", "MEMBERS"))]
        assert (tool.returncode, b"nothing was changed" in said) == (130, True), said
