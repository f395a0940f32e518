"""A leader whose process lives: it stays in office during a write, but not if it is stopped or only reads."""

import pytest

from tests.server.long_reads import slow_down
from tests.support.virtual_cluster import Cluster, VirtualNode


@pytest.mark.parametrize(
    ("stopped_ms", "writes", "stays"), [(2_200, False, True), (4_000, False, False), (12_000, True, True)]
)
def test_followers_wait_only_for_a_leader_that_makes_progress(
    cluster: Cluster,
    leader: VirtualNode,
    monkeypatch: pytest.MonkeyPatch,
    stopped_ms: int,
    writes: bool,
    stays: bool,
) -> None:
    followers = cluster.followers()
    term = leader.core.term
    for follower in followers:
        monkeypatch.setattr(follower.links, "is_busy", lambda peer: True)  # its kernel acknowledges
    leader.pause()
    for _ in range(stopped_ms // 200):
        cluster.advance(200)
        for follower in followers if writes else ():
            follower.peer_events.on_busy_heartbeat(leader.id, term)
    assert any(follower.leading for follower in followers) is not stays


@pytest.mark.parametrize(
    ("commands", "is_progress"),
    [
        ("SUNION s", False),
        ("SET a 1;SUNION s", False),
        ("MULTI;SET a 1;SUNION s;EXEC", True),  # a dry run, which every other leader would need as well
        ("MULTI;SET a 1;GEOPOS s a;EXEC", False),
        ("EVAL return(redis.call('SUNION','s')) 0", False),
        ("SUNIONSTORE d s", True),
        ("EVAL return(redis.call('SUNIONSTORE','d','s')) 0", True),
    ],
)
def test_a_leader_sends_busy_heartbeats_without_a_limit_only_during_writes(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, commands: str, is_progress: bool
) -> None:
    sent: list[bool] = []
    monkeypatch.setattr(leader.links, "send_busy_heartbeat", lambda: sent.append(True))
    slow_down(monkeypatch, leader, b"s", 60.0)
    leader.client().ask(*commands.split(";"))
    assert bool(sent) is is_progress


def test_a_leader_sends_busy_heartbeats_during_a_read_that_it_is_about_to_end(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[bool] = []
    monkeypatch.setattr(leader.links, "send_busy_heartbeat", lambda: sent.append(True))
    slow_down(monkeypatch, leader, b"s", 2.0)
    leader.client().ask("SUNION s")
    assert sent


def test_followers_apply_a_heavy_write_together_with_the_leader(
    cluster: Cluster, leader: VirtualNode
) -> None:
    leader.client().ask("SUNIONSTORE d s")
    assert {node.state_machine.applied for node in cluster.nodes.values()} == {leader.core.last_index}
