"""RAFT TRANSFER: new writes wait for the next leader, and earlier ones are not refused."""

import pytest

from ironkv.admin.client.connection import encode
from tests.support.stopping import VirtualStop
from tests.support.virtual_cluster import Maker


def test_transfer_completes_earlier_writes_and_delays_new_ones(
    make_cluster: Maker,
) -> None:
    cluster = make_cluster().boot()
    old = cluster.elect("node1")
    under_way = old.client()
    gathered = old.client()
    late = old.client()
    cluster.automatic_disk = False
    under_way.send("INCR n")
    cluster.turn()
    gathered.send("INCR n", "GET n")
    assert old.client().ask("RAFT TRANSFER node2") == [b"OK"]
    late.send("INCR n", "INCR n")
    assert [each.take() for each in (under_way, gathered, late)] == [[], [], []]
    cluster.automatic_disk = True
    cluster.settle()
    cluster.advance(50)
    assert cluster.leader().id == "node2"
    assert under_way.take() == [1]
    assert gathered.take() == [2, b"2"]
    refused = late.take()
    assert len(refused) == 2
    assert all(str(each).startswith("-NOTLEADER not leader: the leader is node2") for each in refused)
    assert cluster.leader().client().ask("GET n") == [b"2"]


def test_next_leader_runs_delayed_writes_if_forwarding_is_on(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    old = cluster.elect("node1")
    clients = [node.client() for node in cluster.nodes.values() for _ in range(3)]
    cluster.automatic_disk = False
    for client in clients[:5]:
        client.send("INCR n")
    cluster.turn()
    assert old.client().ask("RAFT TRANSFER node2") == [b"OK"]
    for client in clients[5:]:
        client.send("INCR n")
    cluster.automatic_disk = True
    cluster.settle()
    cluster.advance(100)
    assert cluster.leader().id == "node2"
    replies = [client.take() for client in clients]
    assert sorted(replies) == [[n] for n in range(1, 10)]


def test_writes_continue_after_a_failed_transfer(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    client = leader.client()
    cluster.isolate("node2")
    assert leader.client().ask("RAFT TRANSFER node2") == [b"OK"]
    client.send("SET a 1")
    cluster.settle()
    assert client.take() == []
    cluster.advance(450)  # the transfer fails after one election timeout; the pause alone would last two
    assert client.take() == [b"OK"]
    assert cluster.leader() is leader


def test_client_pause_continues_after_a_failed_transfer(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect("node1").client()
    cluster.isolate("node2")
    assert client.ask("CLIENT PAUSE 3000 WRITE", "RAFT TRANSFER node2") == [b"OK", b"OK"]
    client.send("SET a 1")
    cluster.advance(1_500)
    assert client.take() == []
    cluster.advance(2_000)
    assert client.take() == [b"OK"]


def test_cluster_clients_get_cluster_errors_at_a_step_down(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Redis Cluster clients understand TRYAGAIN and CLUSTERDOWN, but give up on NOTLEADER."""
    cluster = make_cluster(on_follower_write="redirect").boot()
    leader = cluster.elect()
    clients = [leader.client() for _ in range(100)]
    cluster.isolate(leader.id)
    with monkeypatch.context() as patch:  # the node finds their requests only at the next tick
        patch.setattr(leader.group, "wake", lambda: None)
        for client in clients:
            client.send("SET a 1")
            cluster.advance(10)
    cluster.advance(5_000)
    told = {str(client.take()[0]).split()[0] for client in clients}
    assert "-UNKNOWN" in told
    assert told <= {"-UNKNOWN", "-TRYAGAIN", "-CLUSTERDOWN"}


def test_stopping_node_waits_for_the_writes_that_a_transfer_has_paused(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    old = cluster.elect()
    old.slow_down_scripts(900)
    old.client().raw(encode(["EVAL", "for i = 1, 3e6 do end", "0"]))
    client = old.client()
    cluster.settle()
    stop = VirtualStop(old)
    cluster.advance(500)
    client.send("INCR n")
    cluster.advance(2_000)
    assert stop.is_over
    assert client.take() == [1]
