"""Failovers and losses of the source, in virtual time. The test plays the link and the Sentinels."""

from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.admin.client.connection import info
from ironkv.modules.migration.client.sentinel_poller import SentinelPoller
from ironkv.modules.migration.client.sentinels import SentinelView
from ironkv.modules.migration.commands.follow import EffectKind
from ironkv.modules.migration.node import importer, read_gate
from ironkv.modules.migration.node.source import SourceLink
from tests.support.migration_links import begin_transfer, link_of, post, status
from tests.support.versions import NEW, OLD
from tests.support.virtual_cluster import Cluster, Maker

FOLLOW = "IRONKV FOLLOW a 1 SENTINELS orders 5 s1:1,s2:1,s3:1"
A5 = SentinelView("a", 1, 5)
B6 = SentinelView("b", 1, 6)
COPYING = f"-{read_gate.COPYING}"
LOST = f"-{read_gate.SOURCE_LOST}"


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = make_cluster(on_follower_write="forward")
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    monkeypatch.setattr(SentinelPoller, "start", lambda poller: None)
    cluster.boot().elect("node1")
    return cluster.advance(1_000)


def answer(cluster: Cluster, *answers: SentinelView | str | None) -> None:
    """Let the Sentinels give these answers for a while."""
    for _ in range(8):
        if (poller := cluster.leader().parts.migration._poller) is not None:
            poller._answers[:] = answers
        cluster.advance(200)


def end_transfer(cluster: Cluster, value: bytes = b"1") -> None:
    post(cluster, EffectKind.KEYS, 0, [0, [b"k", 0, value]])
    post(cluster, EffectKind.FOLLOW, 1, b"a" * 40, 100, [])
    link_of(cluster).online = True
    cluster.advance(300)


def break_link(cluster: Cluster) -> None:
    link = link_of(cluster)
    link._ended(link, "Connection refused", False)
    cluster.advance(1_000)


def follow(cluster: Cluster, line: str = "IRONKV FOLLOW a 1") -> None:
    assert cluster.leader().client().ask(line) == [b"OK"]
    answer(cluster, A5, A5, A5)
    begin_transfer(cluster)
    end_transfer(cluster)


def reads(cluster: Cluster, *lines: str) -> list[Any]:
    """Return the last reply, which must be the same on all nodes."""
    first, *others = (node.client().ask(*lines or ["GET k"])[-1] for node in cluster.nodes.values())
    assert others == [first] * len(others)
    return first


# -- reads


def test_reads_are_refused_while_keys_are_missing(cluster: Cluster) -> None:
    follow(cluster)
    assert reads(cluster) == b"1"
    queued = cluster.followers()[0].client()
    queued.ask("MULTI", "GET k")
    break_link(cluster)
    link_of(cluster).replaces_keys = True
    assert cluster.leader().client().ask("EVAL return(redis.call('get','k')) 0") == [COPYING]
    begin_transfer(cluster)
    for lines in (["GET k"], ["READONLY", "EXISTS k"], ["SCAN 0"], ["EVAL_RO return(1) 0"]):
        assert reads(cluster, *lines) == COPYING
    assert read_gate.COPYING in queued.ask("EXEC")[0]
    assert reads(cluster, "DBSIZE") == 0
    link_of(cluster).replaces_keys = False
    end_transfer(cluster, b"2")
    assert reads(cluster) == b"2"


def test_reads_are_refused_while_the_source_is_lost(cluster: Cluster) -> None:
    follow(cluster)
    break_link(cluster)
    cluster.advance(7_000)
    assert reads(cluster) == b"1"
    assert status(cluster.leader())["migration_without_source_seconds"] == "8"
    cluster.advance(3_000)
    assert reads(cluster) == LOST
    assert reads(cluster, "READONLY", "GET k") == b"1"

    cluster.crash("node1")
    cluster.elect("node2")
    cluster.boot("node1").advance(2_000)
    assert reads(cluster) == LOST, "a new leader has no source either"
    for node in cluster.nodes.values():
        assert status(node)["migration_source_lost"] == "1"
        assert 13 <= int(status(node)["migration_without_source_seconds"]) <= 16

    link_of(cluster)._expect_transfer()
    assert reads(cluster.advance(500)) == LOST, "the old keys become no newer while the source forks"
    link_of(cluster).online = True
    assert reads(cluster.advance(500)) == b"1"
    assert status(cluster.followers()[0])["migration_without_source_seconds"] == "0"


def test_frozen_source_is_lost_although_the_link_stays_open(cluster: Cluster) -> None:
    follow(cluster)
    assert reads(cluster.advance(20_000)) == b"1"
    assert reads(cluster.advance(6_000)) == LOST
    assert "has sent nothing" in status(cluster.leader())["migration_trouble"]
    assert cluster.leader().client().ask("IRONKV FOLLOW NO ONE") == [b"OK"]
    assert reads(cluster) == b"1"
    assert not any(node.server.clients.gates for node in cluster.nodes.values())


def test_reads_are_refused_while_the_migration_waits_for_an_upgrade(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    cluster = make_cluster()
    cluster.levels = {"node1": NEW, "node2": NEW, "node3": OLD}
    cluster.boot().elect("node1")
    with monkeypatch.context() as old_leader:
        old_leader.setattr(importer, "feature_level", SimpleNamespace(LEVEL=OLD))
        follow(cluster)
    cluster.elect("node2")
    assert reads(cluster.advance(11_000)) == LOST
    assert "upgrade node3" in status(cluster.leader())["migration_trouble"]


def test_stopped_migration_answers_no_reads(cluster: Cluster) -> None:
    follow(cluster)
    link = link_of(cluster)
    link._ended(link, "an unknown command", True)
    assert reads(cluster.advance(300)) == f"-{read_gate.STOPPED}"


# -- the address


def test_new_address_keeps_the_position(cluster: Cluster) -> None:
    follow(cluster)
    assert cluster.leader().client().ask("IRONKV FOLLOW b 1") == [b"OK"]
    assert status(cluster.leader())["migration_link"] == "down", "the old link no longer counts"
    state = link_of(cluster.advance(1_000)).state
    assert (state.address, state.replid, state.offset) == ("b:1", "a" * 40, 100)


def test_highest_epoch_wins_and_an_old_view_never_returns(cluster: Cluster) -> None:
    follow(cluster, FOLLOW)
    answer(cluster, A5, B6, A5)
    assert link_of(cluster).state.address == "b:1", "the link to the former primary was still open"
    cluster.elect("node2")
    answer(cluster, A5, "s2:1: timed out", A5)
    assert link_of(cluster).state.address == "b:1"
    seen = status(cluster.leader())
    assert seen["migration_sentinels_agreeing"] == "0"
    assert (
        seen["migration_sentinel_trouble"] == "s1:1 names a:1 as the primary (Sentinel's config-epoch is 5)"
    )
    answer(cluster, B6, B6, SentinelView("a", 1, 7))
    assert link_of(cluster).state.address == "a:1"


def test_sentinels_that_were_set_up_anew_count_once_all_agree(cluster: Cluster) -> None:
    follow(cluster, FOLLOW)
    anew = SentinelView("c", 1, 0)
    answer(cluster, anew, anew, anew)
    answer(cluster, anew, SentinelView("d", 1, 1), anew)
    assert link_of(cluster).state.address == "d:1"


def test_new_leader_asks_the_sentinels_before_it_connects(cluster: Cluster) -> None:
    follow(cluster, FOLLOW)
    cluster.elect("node2")
    answer(cluster, A5, None, None)
    assert link_of(cluster) is None
    answer(cluster, "refused", "refused", "refused")
    assert link_of(cluster).state.address == "a:1", "without Sentinels, the last primary is the best guess"


def test_master_name_outlasts_the_migration_but_not_an_abort(cluster: Cluster) -> None:
    ask = "SENTINEL GET-MASTER-ADDR-BY-NAME orders"
    follow(cluster, FOLLOW)
    cluster.leader().client().ask("IRONKV FOLLOW NO ONE DISCARD")
    assert reads(cluster.advance(300), ask) is None
    follow(cluster, FOLLOW)
    cluster.leader().client().ask("IRONKV FOLLOW NO ONE", "FLUSHALL")
    assert reads(cluster.advance(300), ask) == [b"10.0.0.1", b"7000"]


# -- what Sentinel sends

NAME = "CLIENT SETNAME sentinel-0123abcd-cmd"


def test_sentinel_sees_a_replica_that_it_may_not_promote(cluster: Cluster) -> None:
    follow(cluster, FOLLOW)
    sentinel = cluster.leader().client()
    never = {"role": "slave", "slave_priority": "0", "replica_announced": "0"}
    linked = {"master_host": "a", "master_port": "1", "master_link_status": "up"}
    assert info(sentinel.ask(NAME, "INFO")[1]) == never | linked
    cluster.leader().client().ask("IRONKV FOLLOW NO ONE")
    assert info(sentinel.ask("INFO")[0]) == never


def test_sentinel_is_recognized_although_it_may_not_name_itself(cluster: Cluster) -> None:
    cluster.leader().client().ask("ACL SETUSER watcher on >x +info")
    _, refused, reply = cluster.leader().client().ask("AUTH watcher x", NAME, "INFO")
    assert refused.startswith("-NOPERM")
    assert info(reply)["role"] == "slave"


def test_what_sentinel_sends_changes_nothing(cluster: Cluster) -> None:
    leader = cluster.leader()
    bystander = leader.client()
    bystander.ask("PSUBSCRIBE *")
    sentinel = leader.client()
    assert sentinel.ask(NAME, "PING", "PUBLISH __sentinel__:hello x") == [b"OK", b"PONG", 0]
    kills = "CONFIG REWRITE", "CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"
    for first in (["SLAVEOF NO ONE"], ["SLAVEOF a 1"], ["FAILOVER ABORT", "REPLICAOF a 1"], []):
        assert sentinel.ask("MULTI", *first, *kills, "EXEC")[-1].startswith("-EXECABORT")
    for line in ("SCRIPT KILL", "CLIENT PAUSE 1000 WRITE", *kills):
        assert "takes no commands from Sentinel" in sentinel.ask(line)[0]
    assert bystander.ask("PING") == [[b"pong", b""]]


def test_an_application_may_turn_notifications_on_during_a_migration(cluster: Cluster) -> None:
    client = cluster.leader().client()
    assert client.ask(FOLLOW) == [b"OK"]
    assert client.ask("CONFIG SET notify-keyspace-events Egx") == [b"OK"]
    assert cluster.nodes["node2"].client().ask("CONFIG SET notify-keyspace-events KA") == [b"OK"]
    assert {node.keyspace.tables.keyspace_events for node in cluster.nodes.values()} == {"AK"}


def test_the_leader_says_why_a_transfer_begins_again(cluster: Cluster) -> None:
    def reason() -> str:
        begin_transfer(cluster)
        return status(cluster.leader())["migration_transfer_reason"]

    follow(cluster)
    assert not status(cluster.leader())["migration_transfer_reason"]
    break_link(cluster)
    assert "cannot resume replication at offset 100" in reason()
    link_of(cluster).received = 1
    break_link(cluster)
    cluster.advance(5_000)
    assert reason() == "the previous full sync failed: Connection refused"
    cluster.elect("node2")
    cluster.advance(1_000)
    assert "leader" in reason()
