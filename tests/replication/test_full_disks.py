"""Disks that another program has filled: what a single server and a cluster still serve, and say."""

from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.configuration import Configuration
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import CANDIDATE, Entry, EntryKind, Persist, WriteId
from ironkv.storage import disk_space
from ironkv.storage.journal import Journal
from ironkv.storage.snapshots import transfer
from tests.support.disk_faults import fill_disks, free_disks
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


@pytest.mark.parametrize("restart", [False, True])
def test_single_server_reads_but_shows_no_expiry_that_it_cannot_store(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, restart: bool
) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    for request in ("SET a old", "SET lock x PX 5000", "SET a new"):
        client.ask(request)
    fill_disks(cluster, monkeypatch, restart=restart)
    node = cluster.nodes["node1"]
    client = node.client()
    assert client.ask("GET a", "GET lock", "PTTL lock") == [b"new", b"x", 3_500]
    assert client.ask("MULTI", "GET a", "EXEC")[-1] == [b"new"]
    assert str(client.ask("SET a newer")[0]).startswith("-MISCONF the disk is full")
    cluster.advance(4_000)
    refusal, value = client.ask("GET lock", "GET a")
    assert str(refusal).startswith("-MISCONF")
    assert value == b"new"
    client.send("MULTI", "GET lock", "EXEC")
    cluster.advance(200)
    assert "MISCONF" in str(client.take()[-1])
    assert node.core.log.last_term == 1, "no entry has a term that is not stored"
    free_disks(cluster, monkeypatch)
    assert client.ask("GET lock", "SET a newer") == [None, b"OK"]


def test_read_fails_if_its_own_tick_is_the_first_write_without_space(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    node.driver.set_active_expiry(False)
    client = node.client()
    client.ask("SET lock x PX 100")
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 0)
    cluster.advance(1_500)
    cluster.automatic_disk = False
    assert client.ask("GET lock") == []
    node.persistence.writer.full = True
    cluster.advance(200)
    assert str(client.take()[0]).startswith("-MISCONF")


def test_cluster_that_cannot_elect_names_its_full_disks(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3).boot()
    cluster.elect().client().ask("SET a 1")
    cluster.advance(1_500)
    fill_disks(cluster, monkeypatch, restart=True)
    for node in cluster.nodes.values():
        for refusal in map(str, node.client().ask("GET a", "SET a 2")):
            assert refusal.startswith("-CLUSTERDOWN no leader can be elected: too many disks are full")
            assert refusal.count("MiB missing") == 3
    free_disks(cluster, monkeypatch)
    assert cluster.elect().client().ask("SET a 2") == [b"OK"]
    assert [node.group.full_disks.refusal() for node in cluster.nodes.values()] == [None] * 3


def test_leader_refuses_data_only_if_no_majority_has_space(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3).boot()
    client = cluster.elect("node1").client()
    short = {"node2"}
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 2 << 20 if path.name in short else 1 << 40)
    cluster.advance(1_500)
    assert client.ask("SET a 1") == [b"OK"]
    short.add("node3")
    cluster.advance(1_500)
    assert str(client.ask("SET a 2")[0]).startswith("-MISCONF too many disks are full (node2: ")
    assert client.ask("DEL a") == [1]
    short.remove("node2")
    cluster.advance(2_000)
    assert client.ask("SET a 3") == [b"OK"]


def test_only_a_repair_may_take_the_space_that_the_journal_will_need(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file of a failed snapshot never shrinks, so writes would be refused even after FLUSHALL."""
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 1_000 << 20)
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    write_and_save(cluster, node)
    snapshots = node.persistence.snapshots
    assert snapshots.space.allows(800 << 20, 0, False)
    assert not snapshots.space.allows(900 << 20, 0, False)
    snapshots.damaged_index = node.state_machine.applied
    assert snapshots.space.allows(900 << 20, 0, False)


@pytest.mark.parametrize("is_backed_up", [False, True])
def test_old_snapshot_does_not_keep_an_empty_node_at_its_quota(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, is_backed_up: bool
) -> None:
    monkeypatch.setattr(transfer, "TIMEOUT_MS", 8_000)
    snapshot = {"retain": 1 if is_backed_up else 2, "trailing_log_entries": 0}
    cluster = make_cluster(1, snapshot=snapshot).boot()
    node = cluster.elect()
    client = node.client()
    client.ask(f"SET large {Random(0).randbytes(2 << 20).hex()}")
    write_and_save(cluster, node)
    if is_backed_up:
        node.persistence.backup()
        node.client().call(b"IRONKV", b"RECORDS", b"%d" % node.persistence.snapshots.manifests[-1].index, b"")
    disk = node.persistence.disk
    monkeypatch.setattr(disk.space, "_quota", disk.usage.journal_used + disk.usage.snapshots_used - 100_000)
    cluster.advance(1_500)
    assert str(client.ask("SET a 1")[0]).startswith("-MISCONF the quota")
    client.ask("FLUSHALL")
    cluster.advance(9_000)
    assert client.ask("SET a 1") == [b"OK"]


@pytest.mark.extended
@pytest.mark.parametrize("limit", ["_quota", "_map_size"])
def test_overwriting_one_key_never_reaches_a_small_limit(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    client = node.client()
    monkeypatch.setattr(node.persistence.disk.space, limit, 16 << 20)
    value = Random(0).randbytes(200_000)
    for _ in range(200):
        assert client.call(b"SET", b"key", value) == b"OK"
        cluster.advance(50)


def test_only_voter_of_an_uncommitted_configuration_does_not_read(tmp_path: Path) -> None:
    three = Configuration(frozenset("abc"))
    one = Configuration(frozenset("a"))
    with closing(Journal(tmp_path / "journal")) as journal:
        entry = Entry(index=1, term=1, kind=EntryKind.CONFIG, data=one.encode())
        journal.write(Persist(WriteId(1, 1, 1), 1, "a", 0, (entry,), False))
        config = RaftConfig("a", three.voters)
        core = RaftCore(config, HardState(1, "a", 0, False), journal, Random(1), 0, 0, [(0, three), (1, one)])
        core.tick(60_000)
        assert core.role is CANDIDATE
        core.commit_alone()
        assert (core.commit, core.reads_alone) == (0, False)


# -- snapshot transfers


def write_and_save(cluster: Cluster, node: VirtualNode) -> None:
    for _ in range(3):
        cluster.leader().client().ask("INCR count")
    cluster.advance(200)
    node.persistence.begin()
    cluster.advance(1_500)


@pytest.fixture
def lagging(make_cluster: Maker) -> Cluster:
    """Return a cluster whose node3 is cut off, and lacks entries that only the leader node1 has trimmed."""
    cluster = make_cluster(3, snapshot={"trailing_log_entries": 0, "trailing_log_bytes": 0}).boot()
    leader = cluster.elect("node1")
    cluster.advance(200).isolate("node3")
    write_and_save(cluster, leader)
    cluster.advance(2_000)
    assert leader.journal.first_index > cluster.nodes["node3"].journal.last_index + 1
    return cluster


def stall_transfer(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    follower = cluster.nodes["node3"].persistence
    monkeypatch.setattr(follower, "send_snapshot_part", lambda peer, part: None)
    cluster.heal(lose=True)
    cluster.advance(1_500)
    assert follower._receiving.active


def test_follower_with_a_full_disk_does_not_fill_that_of_the_leader(
    lagging: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, _, follower = lagging.nodes.values()
    monkeypatch.setattr(transfer, "FETCH_BYTES", 0)  # the snapshot needs many fetches
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 0 if path.name == "node3" else 1 << 40)
    lagging.advance(3_000).heal(lose=True)
    lagging.advance(1_500)
    assert follower.persistence.status().error
    write_and_save(lagging, leader)
    assert leader.journal.first_index > leader.persistence.compaction.snapshot_index
    monkeypatch.setattr(follower.persistence, "begin", lambda: False)
    free_disks(lagging, monkeypatch)
    assert follower.state_machine.applied == leader.state_machine.applied
    assert follower.persistence.status().error is None


def test_slow_transfer_gives_way_before_the_journal_fills_the_disk(
    lagging: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = lagging.leader()
    stall_transfer(lagging, monkeypatch)
    first = leader.journal.first_index
    write_and_save(lagging, leader)
    assert leader.journal.first_index == first
    monkeypatch.setattr(leader.persistence.disk.space, "for_followers", lambda usage: False)
    lagging.advance(1_500)
    assert leader.journal.first_index > first


def test_follower_takes_snapshots_again_after_the_log_has_overtaken_a_transfer(
    lagging: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    stall_transfer(lagging, monkeypatch)
    lagging.crash("node1")
    leader = lagging.elect("node2")
    follower = lagging.nodes["node3"]
    write_and_save(lagging, follower)
    assert follower.state_machine.applied == leader.state_machine.applied
    assert follower.persistence.snapshots.newest is not None


@pytest.mark.extended
def test_received_snapshot_does_not_remove_the_one_that_is_being_backed_up(lagging: Cluster) -> None:
    follower = lagging.nodes["node3"].persistence
    follower.backup()
    lagging.advance(1_000)
    backed_up = follower.snapshots.newest
    lagging.heal(lose=True)
    lagging.advance(3_000)
    assert follower.snapshots.manifests[:-1] == [backed_up]
