"""Pairs of mechanisms that the simulations cannot have at once, or only rarely (design/testing.md)."""

from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.raft.delivery import AWAY_TIMEOUTS
from ironkv.storage.snapshots import transfer
from tests.modules.shards.node.conftest import shards  # noqa: F401
from tests.support.feature_levels import held as held
from tests.support.feature_levels import hold, levels, upgrade
from tests.support.held_writes import HELD_MS, OUTAGE_MS
from tests.support.proxy_outages import DOWN, Outage, Site
from tests.support.proxy_outages import outage as outage
from tests.support.proxy_outages import site as site
from tests.support.proxy_stage import A, B, Stage, codes
from tests.support.purging import limit_purges
from tests.support.versions import NEW, OLD
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode
from tests.support.virtual_proxy import FAIL_FAST_PORT
from tests.support.virtual_shards import Shard, Shards

# ruff: noqa: F811

pytestmark = pytest.mark.extended

LONG_READ = encode([b"EVAL_RO", b"for i = 1, 1e6 do end return redis.call('GET', 'k')", b"0"])
LONG_WRITE = encode([b"EVAL", b"for i = 1, 1e6 do end return redis.call('INCR', 'n')", b"0"])


def fill_with_expired_keys(leader: VirtualNode, patch: pytest.MonkeyPatch, tag: str = "") -> int:
    """Give a leader 100 expired keys, and return a `maxmemory` that it meets once it has freed 70 of them."""
    limit_purges(patch, 2)
    leader.client().ask(*[f"SET {tag}brief:{number} {'v' * 1_000} PX 100" for number in range(100)])
    leader.driver.expires_actively = False
    leader.cluster.advance(1_500)
    leader.driver.expires_actively = True
    leader.client().ask(f"SET {tag}later 1")  # the timestamp of this entry shows that the keys have expired
    return leader.keyspace.settled_bytes() - 70_000


def make_full(leader: VirtualNode, maxmemory: int) -> None:
    """Lower `maxmemory`, so that the leader's writes wait until it has freed expired keys."""
    leader.do(lambda: leader.server.live_settings.change({"limits.maxmemory": maxmemory}))
    assert leader.features.memory._expired_first.is_freeing


# -- held writes and full nodes


def test_held_writes_on_a_full_node_with_expired_keys(
    outage: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = outage.cluster.leader()
    maxmemory = fill_with_expired_keys(leader, monkeypatch)
    outage.cluster.automatic_disk = False
    make_full(leader, maxmemory)
    for _ in range(3):  # the first attempt waits for the expired keys, and the others are held
        assert outage.codes("INCR n", ms=OUTAGE_MS + 500) == []
        outage.half_close()
        outage.cluster.advance(500)
        assert outage.is_closed
        outage.client = outage.connect()
    outage.client.send("INCR n")
    assert outage.release_disks() == [1]


def test_a_full_node_logs_few_entries_while_its_followers_hang(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    maxmemory = fill_with_expired_keys(leader, monkeypatch)
    cluster.automatic_disk = False
    make_full(leader, maxmemory)
    for _ in range(200):
        cluster.advance(50)
        leader.finish()
    assert leader.leading
    assert leader.core.last_index - leader.core.commit < 10


def test_held_writes_behind_a_long_script_whose_effects_cannot_commit(outage: Outage) -> None:
    leader = outage.cluster.leader()
    leader.slow_down_scripts(2_000)
    script = leader.client().raw(LONG_WRITE)
    outage.cluster.advance(100)
    outage.cluster.automatic_disk = False
    outage.cluster.advance(2_000 + OUTAGE_MS)
    outage.client.send("INCR n")
    outage.half_close()
    outage.cluster.advance(500)
    assert outage.is_closed
    outage.release_disks()
    assert (script.take(), outage.read("GET n")) == ([1], b"1")


def test_a_long_script_that_only_reads_waits_like_a_held_write(make_cluster: Maker) -> None:
    """The leader starts the script's thread only once it has applied all earlier entries."""
    site = Site(make_cluster, "hanging disks")
    site.fail()
    site.cluster.leader().slow_down_scripts(500)
    site.worker.raw(LONG_READ)
    site.client.raw(LONG_READ)
    assert (site.codes(ms=1_000), site.worker.take()) == ([DOWN], [])
    site.recover()
    site.cluster.advance(1_000)
    assert site.worker.take() == [b"v"]


def test_retries_leave_no_copies_while_the_majority_needs_a_snapshot(make_cluster: Maker) -> None:
    site = Site(make_cluster, "none")
    cluster = site.cluster
    leader = cluster.leader()
    site.kill("node3")
    leader.settings.snapshot.trailing_log_entries = 0
    leader.settings.snapshot.trailing_log_bytes = 0
    assert site.read("SET k new") == b"OK"
    cluster.advance(AWAY_TIMEOUTS * leader.settings.raft.election_timeout_ms)
    leader.do(leader.persistence.save_soon)
    cluster.advance(2_000)
    site.kill("node2")
    persistence = cluster.boot("node3").nodes["node3"].persistence
    receive = persistence.on_snapshot_part

    def lose_records(peer: str, content: list[Any]) -> None:
        if content[0] != transfer.RECORDS:
            receive(peer, content)

    with mock.patch.object(persistence, "on_snapshot_part", lose_records):
        leader.client().send("SET first 1")
        cluster.advance(OUTAGE_MS)
        assert site.proxy is not None
        for _ in range(3):
            site.proxy.client().send("INCR n").end.close()
            assert site.codes("INCR n", ms=500) == [DOWN]
        site.worker.send("INCR n")
        assert persistence._receiving.active
        assert leader.group.leader_watch.writes_wait_for_commit
    cluster.advance(10_000)
    assert site.worker.take() == [1]


def test_keys_expire_on_a_full_node_during_a_long_script(
    outage: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = outage.cluster.leader()
    maxmemory = fill_with_expired_keys(leader, monkeypatch)
    leader.slow_down_scripts(2_000)
    script = leader.client().raw(LONG_WRITE)
    outage.cluster.advance(100)
    make_full(leader, maxmemory)
    assert leader.features.scripts.runner.running is not None
    assert outage.codes("INCR other", ms=5_000) == [1]
    assert script.take() == [1]


# -- the fail-fast port


def test_a_subscriber_of_the_fail_fast_port_keeps_its_subscriptions(site: Site) -> None:
    assert site.codes("SUBSCRIBE old", ms=300) == [[b"subscribe", b"old", 1]]
    site.fail()
    replies = site.codes("SUBSCRIBE new", ms=1_000)
    replies += site.recover()
    site.worker.send("PUBLISH old 1", "PUBLISH new 2")
    messages = site.codes(ms=1_000)
    if site.is_closed:  # both nodes of its subscriptions have failed
        assert site.cluster.automatic_disk
    else:
        assert replies == [[b"subscribe", b"new", 2]]
        assert messages == [[b"message", b"old", b"1"], [b"message", b"new", b"2"]]


def test_a_waiting_subscribe_holds_up_no_write_of_another_client(site: Site) -> None:
    site.fail()
    site.client = site.connect()
    site.codes("SUBSCRIBE new", ms=0)
    assert [each.split()[0] for each in site.connect().ask("INCR n")] == [DOWN]
    site.recover()
    assert site.worker.ask("INCR n") == [1]


# -- slot moves


def cannot_commit(stage: Stage, shard: Shard, ms: float) -> None:
    """Let the last part of a frozen move arrive while the disks of a shard hang, and wait for `ms`."""
    shard.automatic_disk = False
    shard.client().send("FUNCTION FLUSH" if shard is stage.first else "SET {a}first 1")
    stage.shards.passes = lambda envelope, to: True
    stage.shards.advance(ms)
    assert shard.leader().group.leader_watch.writes_wait_for_commit
    assert stage.first.sharding.map.moves


@pytest.mark.parametrize(("hangs", "copies"), [("source", 1), ("target", 4)])
def test_retries_while_a_slot_move_cannot_commit(shards: Shards, hangs: str, copies: int) -> None:
    """The copies behind a hanging target are a known fault (design/rare-faults.md, "The proxy")."""
    stage = Stage(shards)
    stage.freeze(B, stage.second)
    shard = stage.first if hangs == "source" else stage.second
    stage.ask("INCR b", ms=0)
    cannot_commit(stage, shard, OUTAGE_MS)
    for _ in range(3):
        stage.app.end.close()
        stage.app = stage.proxy.client()
        assert stage.ask("INCR b", ms=1_000) == []
    shard.automatic_disk = True
    shards.wait_for_moves()
    assert stage.ask() == [copies]
    assert stage.second.ask("GET b") == [b"%d" % copies]


@pytest.mark.parametrize(("hangs", "first", "later"), [("source", [DOWN], [1]), ("target", [], [1, 2])])
def test_the_fail_fast_port_while_a_slot_move_cannot_commit(
    shards: Shards, hangs: str, first: list[str], later: list[int]
) -> None:
    """The wait for a hanging target is the same known fault."""
    stage = Stage(shards)
    web = stage.proxy.client(port=FAIL_FAST_PORT)
    stage.freeze(B, stage.second)
    shard = stage.first if hangs == "source" else stage.second
    cannot_commit(stage, shard, OUTAGE_MS)
    assert codes(stage.ask("INCR b", app=web, ms=500)) == first
    shard.automatic_disk = True
    shards.wait_for_moves()
    assert stage.ask("INCR b", app=web) == later


@pytest.mark.extended
@pytest.mark.parametrize("leaderless", ["source", "target"])
def test_a_slot_move_outlasts_a_shard_without_a_leader(shards: Shards, leaderless: str) -> None:
    """A request for a slot that stays frozen waits in its own shard's outage, and is refused otherwise."""
    stage = Stage(shards, (3, 1) if leaderless == "source" else (1, 3), failover_timeout_s=2.0)
    assert stage.ask("INCR b") == [1]
    stage.freeze(B, stage.second)
    shard = stage.first if leaderless == "source" else stage.second
    followers = [node.id for node in shard.followers()]
    for name in followers:
        stage.proxy.crash(shard, name)
    shards.passes = lambda envelope, to: True
    shards.advance(OUTAGE_MS)
    assert not any(node.leading for node in shard.nodes.values())
    assert codes(stage.ask("INCR b", ms=7_000)) == ([] if leaderless == "source" else [DOWN])
    shard.boot(*followers).elect()
    shards.wait_for_moves()
    assert stage.ask("INCR b") == ([2, 3] if leaderless == "source" else [2])


@pytest.mark.parametrize("is_source", [True, False], ids=["source", "target"])
def test_a_slot_moves_while_a_full_shard_frees_expired_keys(
    shards: Shards, monkeypatch: pytest.MonkeyPatch, is_source: bool
) -> None:
    stage = Stage(shards)
    assert stage.ask("INCR b") == [1]
    full = stage.first if is_source else stage.second
    maxmemory = fill_with_expired_keys(full.leader(), monkeypatch, "{b}" if is_source else "{a}")
    stage.first.client().send(f"SHARDS MOVE {stage.second.name} {B}")
    make_full(full.leader(), maxmemory)
    stage.app.send("INCR b", "INCR a")
    shards.wait_for_moves()
    assert stage.ask("GET {b}brief:99") == [2, 1, None]
    assert stage.second.ask("GET b") == [b"2"]


# -- a held feature level


def test_slots_move_between_a_shard_that_holds_the_level_and_one_that_does_not(shards: Shards) -> None:
    first = shards.add(1)
    first.levels["node1"] = NEW
    first.crash("node1")
    first.boot().nodes["node1"].settings.cluster.hold_feature_level = True
    first.elect()
    first.advance(1_000)
    second = shards.add(1, level=NEW)
    assert first.ask("SET a 1 EX 100") == [b"OK"]
    for target in (second, first):
        shards.move(A, target)
        assert target.ask("GET a", "EXPIRE a 100 XX") == [b"1", 1]
    assert (levels(first), levels(second)) == ({OLD}, {NEW})


def add_node4(cluster: Cluster, level: int, *, holds: bool = False) -> None:
    cluster.names.append("node4")
    cluster.levels["node4"] = level
    order = cluster.leader().client().send("RAFT ADD node4 10.0.0.1 7003 8003")
    cluster.boot("node4").nodes["node4"].settings.cluster.hold_feature_level = holds
    cluster.advance(3_000)
    assert order.take() == [b"OK"]
    assert "node4" in cluster.leader().core.configuration.voters


@pytest.mark.parametrize(("level", "holds"), [(OLD, False), (NEW, True)], ids=["previous version", "holds"])
def test_a_new_member_can_keep_a_held_level(held: Cluster, level: int, holds: bool) -> None:
    add_node4(held, level, holds=holds)
    hold(held, "node3", "no")
    held.advance(1_000)
    assert levels(held) == {OLD}
    upgrade(held, "node4")
    assert levels(held) == {NEW}


def test_the_hold_ends_with_the_removal_of_its_member(held: Cluster) -> None:
    leader = held.elect("node1")
    add_node4(held, NEW)
    assert levels(held) == {OLD}
    leader.client().send("RAFT REMOVE node3")
    held.advance(1_000)
    assert leader.keyspace.feature_level == NEW


def test_a_hold_ends_while_writes_are_held(held: Cluster) -> None:
    leader = held.elect("node1")
    held.automatic_disk = False
    leader.client().send("SET first 1")
    held.advance(HELD_MS)
    client = leader.client().send("MARK a x")
    hold(held, "node3", "no")
    held.advance(OUTAGE_MS)
    assert (client.take(), levels(held)) == ([], {OLD})
    held.automatic_disk = True
    held.advance(1_000)
    assert (client.take(), levels(held)) == ([2], {NEW})
