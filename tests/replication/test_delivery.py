"""A leader whose entries do not reach a majority steps down, and one that is only slow stays."""

import logging

import pytest

from ironkv.raft.delivery import STORE_MS
from tests.support.lost_frames import LARGE, answer_probes, drop_large_frames
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


def test_a_leader_whose_large_entries_are_lost_is_replaced(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect()
    followers = cluster.followers()
    drop_large_frames(cluster, leader, followers)
    client = followers[0].confirmed_client().send(f"SET k {LARGE}")
    with caplog.at_level(logging.WARNING):
        cluster.advance(STORE_MS + 1_500)
    assert cluster.leader() in followers
    assert client.take() == [b"OK"]
    assert f"do not reach {followers[0].id}, {followers[1].id}" in caplog.text


def test_one_broken_link_causes_no_election(cluster: Cluster, leader: VirtualNode) -> None:
    follower = cluster.followers()[0]
    term = leader.core.term
    drop_large_frames(cluster, leader, [follower])
    client = leader.client().send(f"SET k {LARGE}")
    leader.peer_events.on_dead_link(follower.id)
    cluster.advance(STORE_MS + 1_500)
    assert (client.take(), leader.leading, leader.core.term) == ([b"OK"], True, term)


def test_a_dead_link_and_a_silent_follower_leave_no_majority(cluster: Cluster, leader: VirtualNode) -> None:
    silent, other = cluster.followers()
    cluster.isolate(silent.id)
    cluster.advance(1_500)
    leader.peer_events.on_dead_link(other.id)
    cluster.advance(50)
    assert not leader.leading


def test_dead_links_end_the_lease_and_the_others_stand_first(cluster: Cluster, leader: VirtualNode) -> None:
    for _ in range(10):
        former = cluster.leader()
        for follower in cluster.followers():
            former.peer_events.on_dead_link(follower.id)
        cluster.advance(50)
        assert not former.leading
        assert not former.group.has_lease()
        cluster.advance(1_400)
        assert cluster.leader() is not former


def test_the_former_leader_stands_again_if_no_other_node_can_win(
    cluster: Cluster, leader: VirtualNode
) -> None:
    down, follower = cluster.followers()
    cluster.crash(down.id)
    cluster.advance(1_500)
    cluster.cut.add((leader.id, follower.id))
    client = leader.client()
    client.ask("SET k v")
    leader.peer_events.on_dead_link(follower.id)
    cluster.advance(100)
    assert not leader.leading
    cluster.heal(lose=True)
    cluster.advance(3_000)
    assert leader.leading
    assert leader.client().ask("GET k") == [b"v"]
    assert len(client.take()) == 1


@pytest.mark.parametrize(("breaks", "stays"), [(0, True), (2, True), (3, False)])
def test_silent_followers_are_waited_for_unless_their_connections_keep_breaking(
    cluster: Cluster, leader: VirtualNode, breaks: int, stays: bool
) -> None:
    """They are busy, or a large entry is on its way over a slow link."""
    followers = cluster.followers()
    cluster.cut |= {(leader.id, each.id) for each in followers}
    leader.client().send("SET k v")
    answer_probes(cluster, 500)
    left = [breaks]

    def break_connections() -> None:
        left[0] -= 1
        for follower in followers if left[0] >= 0 else ():
            leader.peer_events.on_disconnect(follower.id)
            leader.peer_events.on_connect(follower.id)

    answer_probes(cluster, 15_000, break_connections)
    assert leader.leading is stays


def test_a_link_with_a_long_backlog_is_waited_for(cluster: Cluster, leader: VirtualNode) -> None:
    """Replies arrive all the time, but to heartbeats that are ten seconds old."""
    links = [(leader.id, each.id) for each in cluster.followers()]
    cluster.cut.update(links)
    answer_probes(cluster, 10_000)
    client = leader.client().send("SET k v")
    for _ in range(240):
        for link in links:
            cluster.deliver(*link, 1)
        cluster.advance(50)
        assert leader.leading
    assert client.take() == [b"OK"]


def test_followers_whose_disks_hang_are_waited_for(cluster: Cluster, leader: VirtualNode) -> None:
    """No other leader could be elected without one of these disks."""
    for follower in cluster.followers():
        follower.finish = lambda: False  # type: ignore[method-assign]
    leader.client().ask("SET k v")
    answer_probes(cluster, 30_000)
    assert leader.client().ask("GET k") == [None]


def test_a_follower_that_cannot_store_the_term_does_not_pass_for_busy(
    cluster: Cluster, leader: VirtualNode
) -> None:
    successor, other = cluster.followers()
    leader.finish = lambda: False  # type: ignore[method-assign]
    cluster.elect(successor.id)
    cluster.crash(other.id)
    answer_probes(cluster, 1_000)
    assert not successor.leading


def test_a_pause_of_the_leader_does_not_count_against_the_followers(
    cluster: Cluster, leader: VirtualNode
) -> None:
    cluster.automatic_disk = False
    client = leader.client()
    client.ask("SET k v")
    cluster.advance(100)
    for node in cluster.nodes.values():
        node.pause()
    cluster.advance(20_000)
    for node in cluster.nodes.values():
        node.resume()
    cluster.advance(200)
    cluster.automatic_disk = True
    cluster.settle()
    assert leader.leading
    assert client.take() == [b"OK"]


def test_a_priority_does_not_hand_the_leadership_to_a_node_with_dead_links(
    cluster: Cluster, leader: VirtualNode
) -> None:
    preferred, other = cluster.followers()
    preferred.settings.raft.priority = 1
    preferred.links._report_dead_link(leader.id)
    preferred.links._report_dead_link(other.id)
    cluster.advance(55_000)
    assert leader.leading
    cluster.advance(20_000)
    assert preferred.leading


def test_a_dead_link_to_a_minority_does_not_disqualify_a_node(cluster: Cluster, leader: VirtualNode) -> None:
    preferred, other = cluster.followers()
    preferred.settings.raft.priority = 1
    preferred.links._report_dead_link(other.id)
    cluster.advance(15_000)
    assert preferred.leading
