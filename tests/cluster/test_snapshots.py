"""Snapshots, log trimming and follower catch-up, with real processes and disks under load."""

import contextlib
import shutil
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, Node, wait_for
from tests.profiles import scaled
from tests.support.write_load import WriteLoad

pytestmark = pytest.mark.system

BUSY = {
    "raft": {"election_timeout_ms": 1_000},
    "snapshot": {
        "after_entries": 1_000,
        "after_journal_bytes": "1mb",
        "trailing_log_entries": 200,
        "trailing_log_bytes": "256kb",
    },
}
"""Settings that cause a snapshot every second or so."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings=BUSY) as running:
        yield running


def fact(node: Node, name: str) -> int:
    facts = node.facts()
    return int(facts.all.get(name, -1)) if facts is not None else -1


def has_committed(cluster: Cluster, index: int) -> bool:
    return any(fact(node, "raft_commit_index") >= index for node in cluster.nodes)


def save(node: Node) -> None:
    """Take a snapshot. Retry while the node receives one."""

    def saved() -> bool:
        with node.connect(60) as client, contextlib.suppress(ErrorReply):
            return client.call("SAVE") == "OK"
        return False

    wait_for(saved, f"{node.id} has saved")


def fill(cluster: Cluster, count: int = 3_000) -> None:
    with cluster.connect_to_leader() as client:
        for start in range(0, count, 100):
            client.pipeline([("SET", f"key:{n}", "x" * 300) for n in range(start, start + 100)])
        client.pipeline(
            [
                ("HSET", "hash", *range(2_000)),
                ("ZADD", "zset", *(part for n in range(500) for part in (n % 7, f"m{n}"))),
                ("RPUSH", "list", *range(3_000)),
                ("SADD", "set", *(f"s{n}" for n in range(700))),
                ("XADD", "stream", "5-1", "field", "value"),
                ("SET", "big", "y" * 3_000_000),
                ("PEXPIRE", "key:1", 600_000),
            ]
        )


def answers(node: Node) -> list[object]:
    """Return a part of the data that `fill` wrote, as this node holds it."""
    with node.connect() as client:
        return client.pipeline(
            [
                ("DBSIZE",),
                ("MGET", *(f"key:{n}" for n in range(0, 3_000, 7))),
                ("HGETALL", "hash"),
                ("ZRANGE", "zset", 0, -1, "WITHSCORES"),
                ("LRANGE", "list", 0, -1),
                ("SCARD", "set"),
                ("XRANGE", "stream", "-", "+"),
                ("STRLEN", "big"),
                ("PEXPIRETIME", "key:1"),
            ]
        )


def holds_all(node: Node, load: WriteLoad) -> bool:
    """Return whether the node has all acknowledged writes, or False while there is no leader."""
    try:
        with node.connect() as client:
            wrong = load.check(client)
    except ErrorReply as error:
        if error.code in ("CLUSTERDOWN", "LOADING"):
            return False
        raise
    assert wrong == []
    return True


def test_no_write_is_lost_when_all_nodes_are_killed_during_snapshots(cluster: Cluster) -> None:
    loads = []
    entries = 0
    for crash in range(scaled(3, in_ci=2)):
        with WriteLoad.on(cluster.nodes, writers=16, prefix=f"crash{crash}:") as load:
            for _ in range(3):
                load.wait_acknowledged(scaled(700, in_ci=300))
                # A busy machine puts more writes into each entry, and a short log is not trimmed.
                entries += 40
                wait_for(partial(has_committed, cluster, entries), f"{entries} entries are committed")
                for node in cluster.nodes:
                    with node.connect() as client, contextlib.suppress(ErrorReply):
                        client.call("BGSAVE")  # refused while the node receives a snapshot
            cluster.kill_all()
        loads.append(load)
        cluster.start()
        for node in cluster.nodes:
            with node.connect() as client:
                for earlier in loads:
                    assert earlier.check(client) == []
    wait_for(
        lambda: any(fact(node, "ironkv_journal_first_index") > 1 for node in cluster.nodes),
        "something was trimmed",
    )


def test_restart_from_a_snapshot_restores_all_data(cluster: Cluster) -> None:
    fill(cluster)
    cluster.wait_until_level()
    before = [answers(node) for node in cluster.nodes]
    assert before[0] == before[1] == before[2]
    for node in cluster.nodes:
        save(node)
    cluster.kill_all()
    cluster.start()
    cluster.wait_until_level()
    assert [answers(node) for node in cluster.nodes] == before
    assert min(fact(node, "ironkv_snapshot_index") for node in cluster.nodes) > 0


@pytest.mark.parametrize("wiped", [pytest.param(False, marks=pytest.mark.nightly), True])
def test_follower_behind_the_trimmed_log_receives_a_snapshot(cluster: Cluster, wiped: bool) -> None:
    fill(cluster)
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    follower.kill()
    if wiped:
        shutil.rmtree(follower.data_dir)
    with WriteLoad.on([leader], writers=16) as load:
        before = fact(leader, "ironkv_journal_first_index")
        wait_for(lambda: fact(leader, "ironkv_journal_first_index") > before + 500, "the leader has trimmed")
        follower.start()
        goal = fact(leader, "raft_commit_index")
        wait_for(lambda: fact(follower, "raft_applied_index") >= goal, "the follower has caught up")
        load.wait_acknowledged(500)
    cluster.wait_until_level()
    with follower.connect() as client:
        assert load.check(client) == []
    assert answers(follower) == answers(leader)
    # Catching up is not enough: a wiped node cannot vote until its leader confirms the recovery.
    wait_for(lambda: fact(follower, "raft_fresh") == 0, "the follower counts as a member again")
    # This follower and one other node are now a majority.
    leader.kill()
    cluster.write("SET", "after", "x")
    follower.kill()
    follower.start()
    wait_for(lambda: fact(follower, "loading") == 0, "the follower is back")
    cluster.wait_for_leader()
    wait_for(lambda: holds_all(follower, load), "the follower serves, and holds all that was acknowledged")


def test_wiped_follower_does_not_help_to_elect_an_outdated_leader(cluster: Cluster) -> None:
    """Of the two nodes that acknowledged a write, one is wiped and the other stopped.

    The remaining nodes must not elect a leader.
    """
    leader = cluster.wait_for_leader()
    wiped, behind = cluster.followers(leader)
    behind.kill()
    cluster.write("SET", "precious", "x")
    wiped.kill()
    shutil.rmtree(wiped.data_dir)
    leader.kill()
    wiped.start()
    behind.start()
    time.sleep(3.0)
    assert cluster.leader() is None
    leader.start()
    assert cluster.write("GET", "precious") == b"x"
    cluster.wait_until_level()


def test_save_lastsave_and_bgrewriteaof_work(cluster: Cluster) -> None:
    fill(cluster, 500)
    save(cluster.wait_for_leader())
    with cluster.connect_to_leader() as client:
        saved = client.call("LASTSAVE")
        assert isinstance(saved, int)
        assert abs(saved - time.time()) < 60
        client.call("SET", "a", "b")
        assert client.call("BGREWRITEAOF") in (
            "Background append only file rewriting started",
            "Background append only file rewriting scheduled",
        )
