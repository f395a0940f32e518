"""A leader whose process lives: it stays in office during a write, but not if it is stopped or only reads."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from ironkv.keyspace.draft import DraftDatabase
from ironkv.keyspace.keyspace import Database
from tests.node.virtual import Cluster, VirtualNode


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
    followers, term = cluster.followers(), leader.core.term
    for follower in followers:
        monkeypatch.setattr(follower.links, "is_busy", lambda peer: True)  # its kernel acknowledges
    leader.pause()
    for _ in range(stopped_ms // 200):
        cluster.advance(200)
        for follower in followers if writes else ():
            follower.peer_events.on_busy_heartbeat(leader.id, term)
    assert any(follower.leading for follower in followers) is not stays


def while_key_is_read(monkeypatch: pytest.MonkeyPatch, leader: VirtualNode, work: Callable[[], None]) -> None:
    """Call `work` whenever a command on the leader looks up the key `s`."""
    for kind in (Database, DraftDatabase):

        def interrupted(database: Database, key: bytes, find: Callable[..., Any] = kind.find) -> Any:
            if key == b"s" and getattr(database.keyspace, "below", database.keyspace) is leader.keyspace:
                work()
            return find(database, key)

        monkeypatch.setattr(kind, "find", interrupted)


@pytest.mark.parametrize(
    ("commands", "is_progress"),
    [
        ("SUNION s", False),
        ("SET a 1;SUNION s", False),
        ("MULTI;SET a 1;SUNION s;EXEC", False),
        ("EVAL return(redis.call('SUNION','s')) 0", False),
        ("SUNIONSTORE d s", True),
        ("EVAL return(redis.call('SUNIONSTORE','d','s')) 0", True),
    ],
)
def test_a_leader_sends_busy_heartbeats_only_during_writes(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, commands: str, is_progress: bool
) -> None:
    # the nodes share the rows, which report to the last one built
    leader.server.command_stats._time_heavy_writes()
    leader.client().ask("SADD s a")
    sent: list[bool] = []
    signals: list[int] = []

    def signal() -> None:
        signals.append(len(sent))
        leader.cron.now_s -= 1  # the event loop has been blocked for a second
        leader._send_busy_heartbeat()

    monkeypatch.setattr(leader.links, "send_busy_heartbeat", lambda: sent.append(True))
    while_key_is_read(monkeypatch, leader, signal)
    leader.client().ask(*commands.split(";"))
    assert signals
    assert signals == (list(range(len(sent))) if is_progress else [0] * len(signals))
    assert bool(sent) is is_progress


def test_followers_apply_a_heavy_write_together_with_the_leader(
    cluster: Cluster, leader: VirtualNode
) -> None:
    leader.client().ask("SUNIONSTORE d s")
    assert {node.state_machine.applied for node in cluster.nodes.values()} == {leader.core.last_index}
