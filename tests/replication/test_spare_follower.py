"""A spare follower on whole nodes: what it saves, and that no client waits for a heartbeat because of it."""

import pytest

from ironkv.replication import raft_core
from tests.support.virtual_proxy import VirtualProxy


@pytest.fixture
def cluster(make_cluster, monkeypatch):
    """Return a cluster that node1 leads, and in which node3 is spare. A heartbeat has just passed."""
    monkeypatch.setattr(raft_core, "BASELINE_COMMITS", 3)
    made = make_cluster(on_follower_write="forward").boot()
    writer = made.elect("node1").client()
    for _ in range(5):
        assert writer.ask("SET k 0") == [b"OK"]
        made.advance(100)
    heartbeat = made.leader().core.next_round
    while made.leader().core.next_round == heartbeat:
        made.advance(1)
    assert spares(made) == ["node3"]
    return made


def spares(cluster):
    return [name for name, progress in cluster.leader().core.followers.items() if progress.is_spare]


def missing(cluster, name):
    return cluster.leader().core.last_index - cluster.nodes[name].core.last_index


def test_a_job_costs_the_spare_no_message(cluster):
    producer, worker = cluster.leader().client(), cluster.leader().client()
    cluster.cut.add(("node1", "node3"))
    assert worker.ask("BRPOP jobs 1") == []
    assert producer.ask("LPUSH jobs a") == [1]
    assert worker.take() == [[b"jobs", b"a"]]
    assert worker.ask("MULTI", "ZADD held 1 a", "HSET unacked a 1", "EXEC")[-1] == [1, 1]
    assert worker.ask("MULTI", "ZREM held a", "HDEL unacked a", "EXEC")[-1] == [1, 1]
    assert not cluster.wires["node1", "node3"]
    cluster.heal()
    cluster.advance(50)
    assert {node.group.machine.applied for node in cluster.nodes.values()} == {
        cluster.leader().core.last_index
    }


@pytest.mark.parametrize("stalled", ["node1", "node2"])
def test_a_write_waits_only_briefly_for_a_stalled_disk(cluster, monkeypatch, stalled):
    monkeypatch.setattr(cluster.nodes[stalled], "finish", lambda: False)
    client = cluster.leader().client()
    assert client.ask("SET k 1") == []
    cluster.advance(3)
    assert client.take() == [b"OK"]
    assert client.ask("SET k 2") == [b"OK"]


@pytest.mark.parametrize(("command", "reply"), [("WAIT 2 0", 2), ("WAITAOF 1 2 0", [1, 2])])
def test_wait_for_all_followers_needs_no_heartbeat(cluster, command, reply):
    client = cluster.leader().client()
    assert client.ask("SET k 1") == [b"OK"]
    assert missing(cluster, "node3") == 1
    assert client.ask(command) == [reply]
    cluster.advance(100)
    assert client.ask("SET k 2") == [b"OK"]
    assert missing(cluster, "node3") == 0


def test_waitaof_ends_with_the_leaders_own_write(cluster, monkeypatch):
    client = cluster.leader().client()
    with monkeypatch.context() as patch:
        patch.setattr(cluster.leader(), "finish", lambda: False)
        assert client.ask("SET k 1", "WAITAOF 1 0 0") == []
        cluster.advance(10)
        assert client.take() == [b"OK"]
    cluster.advance(1)
    assert client.take() == [[1, 2]]


def test_a_client_of_the_spare_waits_for_no_heartbeat(cluster):
    writer = cluster.leader().client()
    writer.ask("SET k 1")
    client = cluster.nodes["node3"].client()
    assert client.ask("READONLY", "GET k") in ([b"OK", b"0"], [b"OK", b"1"])
    assert client.ask("GET k") == [b"1"]
    client.ask("SUBSCRIBE news")
    cluster.advance(200)
    assert spares(cluster) == ["node2"]
    writer.ask("EVAL redis.call('set','k',2);redis.call('publish','news','hello') 0")
    assert client.take() == [[b"message", b"news", b"hello"]]


def test_the_polls_of_a_proxy_are_no_clients(cluster):
    application = VirtualProxy(cluster).client()
    assert application.ask("SET k 1") == [b"OK"]
    cluster.advance(1_000)
    assert application.ask("SET k 2") == [b"OK"]
    assert sorted(missing(cluster, name) for name in ("node2", "node3")) == [0, 1]


def test_the_spare_applies_a_slow_write_together_with_the_leader(cluster):
    cluster.leader().client().ask("SADD a 1")
    cluster.leader().client().ask("SUNIONSTORE b a")
    assert cluster.nodes["node3"].group.machine.applied == cluster.leader().core.last_index


def test_a_large_write_reaches_all_followers_at_once(cluster):
    assert cluster.leader().client().call(b"SET", b"k", b"x" * 100_000) == b"OK"
    assert missing(cluster, "node3") == 0


def test_a_follower_with_clients_applies_a_pop_at_once(cluster):
    writer = cluster.leader().client()
    writer.ask("RPUSH jobs a b")
    cluster.nodes["node3"].client()
    cluster.advance(200)
    assert writer.ask("BLPOP jobs 0") == [[b"jobs", b"a"]]
    assert cluster.nodes["node3"].group.machine.applied == cluster.leader().core.last_index


@pytest.mark.parametrize("timeout_ms", [320, 350, 380])
def test_the_other_follower_stands_as_soon_as_the_spare_times_out(cluster, timeout_ms):
    leader = cluster.leader()
    assert leader.client().ask("SET k 1") == [b"OK"]
    now_ms = leader.scheduler.monotonic_ms()
    cluster.cut |= {pair for name in ("node2", "node3") for pair in (("node1", name), (name, "node1"))}
    cluster.nodes["node3"].core._deadline = now_ms + timeout_ms
    cluster.nodes["node2"].core._deadline = now_ms + 600
    cluster.advance(timeout_ms + 5)
    assert cluster.nodes["node2"].group.leading


def test_an_entry_that_the_spare_lacks_survives_the_leader(cluster):
    assert cluster.leader().client().ask("SET k 1") == [b"OK"]
    assert missing(cluster, "node3") == 1
    cluster.crash("node1")
    cluster.advance(1_000)
    assert cluster.leader().id == "node2"
    assert cluster.nodes["node3"].client().ask("GET k") == [b"1"]
