"""Slow disks: only the leader's, or those of all nodes."""

from random import Random

import pytest

from ironkv.replication.driver import WRITTEN_LATER_BYTES, WRITTEN_LATER_MAX
from ironkv.replication.group import LOG_TIMEOUT_MIN_MS
from tests.support.disk_faults import slow_down
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


def ms_until_elected(cluster: Cluster, limit_ms: float) -> float:
    began = cluster.now
    while not any(node.leading for node in cluster.nodes.values()):
        assert cluster.now - began < limit_ms, "nobody was elected"
        cluster.advance(50)
    return cluster.now - began


def test_writes_go_on_while_the_disk_of_the_leader_is_busy(cluster: Cluster, leader: VirtualNode) -> None:
    """The followers are a majority. But the leader must not keep any number of entries in memory."""
    client = leader.client()
    cluster.automatic_disk = False
    acknowledged = 0
    for number in range(2 * WRITTEN_LATER_MAX):
        client.send(f"SET key {number}")
        cluster.settle()
        while any(node.finish() for node in cluster.followers()):
            cluster.settle()
        acknowledged += len(client.take())
    assert leader.writing is not None
    assert acknowledged == WRITTEN_LATER_MAX
    cluster.automatic_disk = True
    cluster.settle()
    assert acknowledged + len(client.take()) == 2 * WRITTEN_LATER_MAX
    assert leader.core.log.durable == leader.core.last_index


def test_large_writes_wait_for_the_disk_of_the_leader(cluster: Cluster, leader: VirtualNode) -> None:
    """The leader judges by its own journal whether there is room for a write."""
    client = leader.client()
    cluster.automatic_disk = False
    value = b"x" * (WRITTEN_LATER_BYTES // 2)
    for number in range(10):
        client.send(b"SET key%d %b" % (number, value))
        cluster.settle()
        while any(node.finish() for node in cluster.followers()):
            cluster.settle()
    assert len(client.take()) == 2
    cluster.automatic_disk = True
    cluster.settle()
    assert len(client.take()) == 8


@pytest.mark.parametrize("sync_ms", [700, 5_000])
def test_an_election_takes_one_term_however_slow_the_disks_are(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, sync_ms: int
) -> None:
    former = cluster.elect()
    cluster.advance(1_500)
    chance = Random(sync_ms)
    slow_down(cluster, lambda node: sync_ms * chance.uniform(0.9, 1.0))
    cluster.crash(former.id)
    ms_until_elected(cluster, 3 * sync_ms + 1_500)
    leader = cluster.leader()
    client = leader.client().send("SET k v")
    cluster.advance(4 * sync_ms)
    assert client.take() == [b"OK"]
    assert (leader.leading, leader.core.term) == (True, former.core.term + 1)
    assert ("votes must be written to disk, and the disk of" in caplog.text) is (sync_ms >= 5_000)
    assert "removed from the cluster" not in caplog.text


def test_five_nodes_with_slow_disks_elect_a_leader(make_cluster: Maker) -> None:
    """With more than two voters left, the vote may be split."""
    cluster = make_cluster(5).boot()
    former = cluster.elect()
    chance = Random(1)
    slow_down(cluster, lambda node: chance.uniform(500, 1_500))
    cluster.crash(former.id)
    ms_until_elected(cluster, 15_000)


def test_a_failover_is_fast_again_directly_after_a_slow_election(
    cluster: Cluster, leader: VirtualNode
) -> None:
    sync_ms = 5_000
    slow_down(cluster, lambda node: sync_ms)
    cluster.crash(leader.id)
    ms_until_elected(cluster, 20_000)
    sync_ms = 0
    cluster.advance(5_000)
    cluster.automatic_disk = True
    cluster.boot(leader.id).advance(200)
    cluster.crash(cluster.leader().id)
    ms_until_elected(cluster, 700)


@pytest.mark.parametrize(("stall_ms", "sync_ms"), [(10_000, 1_000), (30_000, 5_000), (0, 12_000)])
def test_a_leader_stays_while_all_disks_are_slow(
    cluster: Cluster, leader: VirtualNode, caplog: pytest.LogCaptureFixture, stall_ms: int, sync_ms: int
) -> None:
    term = leader.core.term
    client = leader.client()
    client.ask("SET k v")
    until = cluster.now + stall_ms
    # The leader's stall ends first.
    slow_down(cluster, lambda node: max(until - cluster.now + 2_000 * (node is not leader), 0) or sync_ms)
    for number in range(1, 4):
        client.send("INCR n")
        while not (replies := client.take()):
            cluster.advance(500)
            assert leader.client().ask("GET k") == [b"v"]
        assert replies == [number]
        cluster.advance(1_100 if number == 1 else sync_ms + 1_100)  # the commit index is written alone
    assert (leader.leading, leader.core.term) == (True, term)
    assert "transferring" not in caplog.text
    assert "is slow: a write takes" in caplog.text


@pytest.mark.parametrize("fast", ["the leader", "a follower", "the leader, and a follower is down"])
def test_one_fast_disk_and_two_very_slow_ones_keep_serving(
    cluster: Cluster, leader: VirtualNode, fast: str
) -> None:
    follower = cluster.followers()[0]
    fast_node = follower if fast == "a follower" else leader
    if fast.endswith("down"):
        cluster.crash(follower.id)
    slow_down(cluster, lambda node: 0 if node is fast_node else 12_000)
    leader.client().send("SET k v")
    cluster.advance(60_000)
    term = fast_node.core.term
    client = fast_node.client().send("INCR n")
    cluster.advance(25_000)
    assert client.take() == [1]
    assert (fast_node.leading, fast_node.core.term) == (True, term)


@pytest.mark.parametrize(("follower_ms", "stays"), [(0, False), (400, False), (2_900, True)])
def test_a_slow_leader_hands_over_only_to_a_much_faster_follower(
    cluster: Cluster, leader: VirtualNode, follower_ms: int, stays: bool
) -> None:
    slow_down(cluster, lambda node: 4_000 if node is leader else follower_ms)
    leader.client().send("SET k v")
    cluster.advance(12_000)
    assert (cluster.leader() is leader) is stays


@pytest.mark.parametrize("is_on_leader", [True, False])
def test_a_checkpoint_on_equally_slow_disks_causes_no_election(
    cluster: Cluster, leader: VirtualNode, is_on_leader: bool
) -> None:
    """A checkpoint takes four fsyncs, and an ordinary write takes one."""
    term = leader.core.term
    slow_down(cluster, lambda node: 20_000 if (node is leader) is is_on_leader else 5_000)
    client = leader.client().send("SET k v")
    cluster.advance(21_000)
    assert (leader.leading, leader.core.term) == (True, term)
    assert client.take() == [b"OK"]


def test_a_leader_whose_disk_hangs_hands_over_to_a_slow_follower(
    cluster: Cluster, leader: VirtualNode
) -> None:
    slow_down(cluster, lambda node: 1e9 if node is leader else 1_500)
    leader.client().send("SET k v")
    cluster.advance(16_000)
    assert cluster.leader() is not leader


def test_a_requested_transfer_waits_for_slow_disks(cluster: Cluster, leader: VirtualNode) -> None:
    target = cluster.followers()[0]
    slow_down(cluster, lambda node: 2_000)
    client = leader.client().send("INCR n")
    cluster.advance(2_100)
    client.send("INCR n")
    cluster.advance(100)
    leader.driver.transfer(target.id)
    cluster.advance(10_000)
    assert target.leading


def test_a_requested_transfer_waits_for_a_checkpoint_of_the_target(
    cluster: Cluster, leader: VirtualNode
) -> None:
    """The target's checkpoint takes four fsyncs of 400 ms, and the last entry waits behind it."""
    target = cluster.followers()[0]
    target_writes_ms = iter([400, 1_600])
    slow_down(cluster, lambda node: next(target_writes_ms, 400) if node is target else 400)
    leader.client().send("INCR n")
    cluster.advance(450)
    for _ in range(2):
        leader.client().send("INCR n")
        cluster.advance(10)
    leader.driver.transfer(target.id)
    cluster.advance(5_000)
    assert target.leading


@pytest.mark.parametrize(("sync_ms", "limit_ms"), [(0, 400), (400, 3_000), (5_000, 16_500)])
def test_a_transfer_to_a_hanging_disk_is_aborted(
    cluster: Cluster, leader: VirtualNode, sync_ms: int, limit_ms: int
) -> None:
    target = cluster.followers()[0]
    slow_down(cluster, lambda node: 1e9 if node is target else sync_ms)
    leader.client().send("INCR n")
    cluster.advance(sync_ms + 50)
    leader.driver.transfer(target.id)
    cluster.advance(limit_ms)
    assert leader.leading
    assert not leader.driver.transferring


def test_a_restarted_target_is_asked_again_to_take_over_while_clients_read(
    cluster: Cluster, leader: VirtualNode
) -> None:
    """The target ignores the first request, and the rounds for the reads leave no time for a heartbeat."""
    name = cluster.followers()[0].id
    cluster.crash(name)
    slow_down(cluster, lambda node: 2_000 if node is leader else 5)
    leader.client().send("INCR n")
    cluster.advance(1_900)
    target = cluster.boot(name).nodes[name]
    slow_down(cluster, lambda node: 2_000 if node is leader else 5)
    leader.driver.transfer(name)
    for _ in range(30):
        leader.client().send("GET n")
        cluster.advance(20)
    assert target.leading


def test_writes_wait_for_the_hanging_disk_of_a_single_server(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    server = cluster.elect()
    first = server.client()
    second = server.client()
    cluster.automatic_disk = False
    first.ask("INCR n")
    cluster.advance(2 * LOG_TIMEOUT_MIN_MS)
    assert second.ask("INCR n") == []
    assert b"host_journal_slow_write_ms:19" in server.client().ask("INFO host")[0]
    cluster.automatic_disk = True
    cluster.advance(100)
    assert (first.take(), second.take()) == ([1], [2])
