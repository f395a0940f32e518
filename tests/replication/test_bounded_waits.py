"""Requests that cannot be served get an error with the true cause, although a leader is known."""

from __future__ import annotations

import pytest

from ironkv.replication.group import STUCK_MS
from tests.node.virtual import Client, Cluster, Maker, VirtualNode
from tests.replication.test_delivery import LARGE, answer_probes, drop_large_frames
from tests.replication.test_full_disks import fill_disks, free_disks


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect()
    return cluster


def error_in_time(client: Client, request: str) -> str:
    client.send(request)
    answer_probes(client.node.cluster, STUCK_MS - 500)
    assert not client.take()
    answer_probes(client.node.cluster, 1_500)
    (error,) = client.take()
    return str(error)


def stall_disk(node: VirtualNode, *, is_full: bool) -> None:
    node.finish = lambda: False  # type: ignore[method-assign]
    node.persistence.writer.full = is_full


@pytest.mark.parametrize(
    ("is_full", "cause"),
    [(True, "cannot store its entries: the disk is full"), (False, "has not caught up with the log")],
)
@pytest.mark.parametrize("request_text", ["GET k", "SET k w"])
def test_a_former_leader_that_cannot_store_the_log(
    cluster: Cluster, leader: VirtualNode, is_full: bool, cause: str, request_text: str
) -> None:
    stall_disk(leader, is_full=is_full)
    successor = cluster.elect(cluster.followers()[0].id)
    for number in range(100):
        successor.client().ask(f"SET k {number}")
    error = error_in_time(leader.client(), request_text)
    assert error == f"-CLUSTERDOWN the leader is {successor.id}, but this node {cause}"


def test_a_read_whose_question_never_reaches_the_leader(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="reject").boot()
    leader = cluster.elect()
    follower = cluster.followers()[0]
    cluster.cut.add((follower.id, leader.id))
    assert "it has not confirmed this request" in error_in_time(follower.client(), "GET k")


def test_a_forwarded_write_that_breaks_each_new_connection(cluster: Cluster, leader: VirtualNode) -> None:
    follower = cluster.followers()[0]
    client = follower.confirmed_client()
    client.ask("SET k small")
    drop_large_frames(cluster, follower, [leader])
    client.send(f"SET k {LARGE}")
    for _ in range(4):
        cluster.advance(5_000)
        for node, peer in ((follower, leader), (leader, follower)):
            node.peer_events.on_disconnect(peer.id)
            node.peer_events.on_connect(peer.id)
    cluster.advance(100)
    assert str(client.take()[0]).startswith("-UNKNOWN this node lost its connection to the leader")


def test_a_pause_of_the_node_does_not_count(cluster: Cluster, leader: VirtualNode) -> None:
    follower = cluster.followers()[0]
    cluster.cut.add((follower.id, leader.id))
    client = follower.client()
    client.ask("GET k")
    follower.pause()
    cluster.advance(2 * STUCK_MS)
    follower.resume()
    cluster.advance(100).heal()
    cluster.advance(1_000)
    assert client.take() == [None]


@pytest.mark.parametrize("size", [1, 3])
def test_writes_on_full_disks_fail_and_reads_continue(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    cluster = make_cluster(size).boot()
    leader = cluster.elect()
    first = leader.client()
    second = leader.client()
    first.ask("MSET a 1 b 2 c 3")
    cluster.advance(1_500)
    fill_disks(cluster, monkeypatch, restart=False)
    first.ask("DEL a")
    second.ask("DEL b")
    cluster.advance(STUCK_MS + 500)
    (unknown,) = map(str, first.take())
    assert unknown.startswith("-UNKNOWN")
    assert "disk" in unknown
    assert str(second.take()[0]).startswith("-MISCONF")
    leader.finish()  # in a cluster, the leader could now log another write
    if size > 1:
        assert str(second.ask("DEL c")[0]).startswith("-MISCONF")
        assert second.ask("GET a") == [b"1"]
    free_disks(cluster, monkeypatch)
    assert first.ask("MGET a b c", "DEL c") == [[None, b"2", b"3"], 1]


def test_a_single_server_whose_disk_hangs(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    cluster.automatic_disk = False
    assert error_in_time(client, "SET k v").startswith("-UNKNOWN the disk has not completed a write")
    assert client.ask("GET k") == [None]
    cluster.automatic_disk = True
    cluster.advance(100)
    assert client.ask("GET k", "SET k w") == [b"v", b"OK"]


def test_pops_scripts_and_transactions_behind_a_hanging_disk(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    worker, producer, scripter, watcher = (node.client() for _ in range(4))
    worker.ask("BLPOP jobs 0")
    watcher.ask("WATCH jobs", "MULTI", "SET seen 1")
    cluster.automatic_disk = False
    producer.ask("RPUSH jobs a b", "LLEN jobs")
    scripter.ask("EVAL return(redis.call('INCR','runs')) 0")
    watcher.ask("EXEC")
    cluster.advance(STUCK_MS + 500)
    codes = [
        [str(reply).split()[0] for reply in each.take()] for each in (worker, producer, scripter, watcher)
    ]
    assert codes == [["-UNKNOWN"], ["-UNKNOWN", "-MISCONF"], ["-MISCONF"], ["-MISCONF"]]
    cluster.automatic_disk = True
    cluster.advance(100)
    assert worker.ask("BLPOP jobs 0", "MGET runs seen") == [[b"jobs", b"b"], [None, None]]


def test_waiters_whose_attempts_had_no_effect_outlast_a_hanging_disk(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    worker, reader, writer, producer = (node.client() for _ in range(4))
    worker.ask("BLPOP jobs 0")
    reader.ask("XREAD BLOCK 0 STREAMS events $")
    cluster.automatic_disk = False
    writer.ask("XADD events 1-1 a b")
    producer.ask("RPUSH jobs refused")
    cluster.advance(STUCK_MS + 500)
    assert [str(each.take()[0]).split()[0] for each in (writer, producer)] == ["-UNKNOWN", "-MISCONF"]
    assert (worker.take(), reader.take()) == ([], [])
    cluster.automatic_disk = True
    cluster.advance(100)
    assert producer.ask("RPUSH jobs a") == [1]
    assert worker.take() == [[b"jobs", b"a"]]
    assert reader.take() == [[[b"events", [[b"1-1", [b"a", b"b"]]]]]]
    assert b"cmdstat_blpop:calls=1," in worker.ask("INFO commandstats")[0]
