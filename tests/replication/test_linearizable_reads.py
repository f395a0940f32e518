"""Linearizable reads: never stale, whatever the network, the process or the clocks do."""

from pathlib import Path
from typing import Any

import pytest

from ironkv.system import clock
from tests.support.virtual_cluster import Client, Cluster, Maker


def fresh_or_refused(reply: Any, recovering: bytes) -> bool:
    return bool(reply == recovering) or str(reply).startswith("-CLUSTERDOWN ")


def overtaken(cluster: Cluster) -> Client:
    """Return a client of a paused leader, whose write is in flight.

    A majority has stored the write, and its replies wait in the paused leader's socket. The next leader has
    committed the write, and then acknowledged `colour blue`.
    """
    old = cluster.elect("node1")
    assert old.client().ask("SET colour red") == [b"OK"]
    client = old.client().send("SET other 1")
    cluster.turn()
    for to in ("node2", "node3"):
        cluster.deliver("node1", to)
        cluster.nodes[to].finish()
    old.pause()
    cluster.advance(2000)
    new = cluster.leader()
    assert new is not old
    assert new.client().ask("SET colour blue") == [b"OK"]
    return client


def test_read_after_a_write_committed_by_the_next_leader_is_not_stale(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = overtaken(cluster)
    client.send("GET colour")  # the paused leader reads this first when it resumes
    client.node.resume()
    cluster.advance(3000)
    write, read = client.take()
    assert write == b"OK"
    assert fresh_or_refused(read, b"blue")


def test_read_after_a_write_of_an_old_term_is_not_stale(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    client = overtaken(cluster)
    old = client.node
    new = cluster.leader()
    for pair in cluster.wires:
        if pair[1] == old.id:
            cluster.wires[pair].clear()  # the replies of its own term are lost
    new.scheduler.guard(new.driver.timer)
    old.resume()
    while old.leading:
        cluster.advance(5) if not cluster.deliver(new.id, old.id, 1) else None
    client.send("GET colour")
    cluster.advance(3000)
    write, read = client.take()
    assert write == b"OK"
    assert fresh_or_refused(read, b"blue")


@pytest.mark.parametrize("reads", ["lease", "read_index"])
def test_read_after_a_write_in_flight_sees_it(make_cluster: Maker, reads: str) -> None:
    cluster = make_cluster(reads=reads).boot()
    client = cluster.elect().client().send("SET a 1")
    cluster.turn()
    client.send("GET a", "PING", "SET a 2", "GET a")
    cluster.settle()
    assert client.take() == [b"OK", b"1", b"PONG", b"OK", b"2"]


def test_resumed_leader_with_an_expired_lease_returns_no_stale_read(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    other = overtaken(cluster).node.client()
    other.send("GET colour")
    other.node.resume()
    cluster.advance(3000)
    assert fresh_or_refused(other.take()[0], b"blue")


def test_resumed_leader_whose_clock_stopped_returns_no_stale_read(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """After a pause of the whole machine, the leader's lease would seem as long as before.

    A hypervisor pauses a guest for live migration or for a snapshot of its memory. This also stops the
    guest's CLOCK_BOOTTIME.
    """
    source = tmp_path / "current_clocksource"
    source.write_text("tsc\n")
    monkeypatch.setattr(clock, "_SOURCE", source)
    cpu = tmp_path / "cpuinfo"
    cpu.write_text("flags\t\t: fpu tsc hypervisor\n")
    monkeypatch.setattr(clock, "_CPU", cpu)
    cluster = make_cluster(reads="auto").boot()
    old = cluster.elect("node1")
    client = old.client()
    assert client.ask("SET colour red") == [b"OK"]
    stopped_at = cluster.now
    old.pause()
    cluster.advance(1000)
    assert cluster.leader() is not old
    assert cluster.leader().client().ask("SET colour blue") == [b"OK"]
    now = cluster.now
    cluster.now = stopped_at + 10
    old.resume()
    client.send("GET colour")  # before the node reads any frame of the others
    cluster.turn()
    cluster.now = now
    assert client.take() == []
    cluster.advance(3000)
    (reply,) = client.take()
    assert fresh_or_refused(reply, b"blue")


@pytest.mark.parametrize("reads", ["lease", "read_index"])
def test_reads_on_all_nodes_see_acknowledged_writes(make_cluster: Maker, reads: str) -> None:
    cluster = make_cluster(reads=reads).boot()
    client = cluster.elect().client()
    for n in range(20):
        assert client.ask(f"SET a {n}", "GET a", "GET b") == [b"OK", b"%d" % n, None]
        for node in cluster.nodes.values():
            assert node.client().ask("GET a") == [b"%d" % n]


@pytest.mark.parametrize("read", ["GET a", "GETRANGE a 0 -1"], ids=["shortcut", "ordinary"])
def test_read_index_round_does_not_answer_later_reads(make_cluster: Maker, read: str) -> None:
    """The leader's reply for the first read is in flight while another write is acknowledged."""
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    assert leader.client().ask("SET a old") == [b"OK"]
    cluster.advance(200)
    cluster.cut.add(("node1", "node2"))
    reader = cluster.nodes["node2"].client().send(read)
    cluster.settle()
    write = leader.client().send("SET a new")
    cluster.settle()
    assert write.take() == [b"OK"]
    reader.send(read)
    cluster.turn()
    while not reader.transport.sent:
        assert cluster.deliver("node1", "node2", 1), "the leader's word is there"
        cluster.turn()
    cluster.cut.clear()
    cluster.advance(1_000)
    first, second = reader.take()
    assert first in (b"old", b"new")
    assert second == b"new"


@pytest.mark.parametrize("reads", ["lease", "read_index"])
def test_single_node_becomes_ready(make_cluster: Maker, reads: str) -> None:
    """Without leases, a single node once waited for a lease until the timeout."""
    cluster = make_cluster(1, reads=reads).boot()
    (node,) = cluster.nodes.values()
    assert not node.driver.settled
    cluster.advance(100)
    assert node.driver.settled
