"""Replica comparison: a node whose digest differs stops serving its state and fetches it again."""

import pytest

from ironkv.replication.divergence.comparison import MISSED_MAX
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.slots import slot_of
from ironkv.storage.snapshots.encoder import CaptureEncoder
from ironkv.storage.snapshots.transfer import SnapshotReceiver
from tests.support.differing_replicas import (
    EVERY_S,
    LOADING,
    assert_equal,
    begin_check,
    check_repair_of_a_follower,
    founded,
    plant,
    until,
    write,
)
from tests.support.virtual_cluster import Cluster, Maker

pytestmark = pytest.mark.extended

ABORTED = "-EXECABORT Transaction discarded because of previous errors."


def test_equal_replicas_pass_the_comparison(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    for _ in range(3):
        begin_check(cluster)
        write(cluster, "SET key1 later", "DEL key2", "FLUSHDB", "SET key3 x")
        cluster.advance(1_000)
        assert cluster.leader().features.comparison.equal_index
        assert cluster.leader().features.comparison.differences == 0


def test_no_comparison_runs_without_writes(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    begin_check(cluster)
    cluster.advance(1_000)
    index = cluster.leader().features.comparison.equal_index
    cluster.advance(3_000 * EVERY_S)
    assert cluster.leader().features.comparison.equal_index == index


@pytest.mark.parametrize("name", ["node1", "node3"])
def test_a_voter_that_is_left_out_is_reported_and_not_called_equal(make_cluster: Maker, name: str) -> None:
    cluster = founded(make_cluster)
    comparison = cluster.leader().features.comparison
    assert_equal(cluster)
    equal_index = comparison.equal_index
    node = cluster.nodes[name]
    node.state_machine.on_check = None
    for _ in range(MISSED_MAX):
        assert not comparison.left_out
        begin_check(cluster)
        cluster.advance(100)
    assert comparison.equal_index == equal_index
    assert f"ironkv_replicas_left_out:{name}\r".encode() in cluster.leader().client().ask("INFO")[0]
    node.state_machine.on_check = node.persistence.check
    assert_equal(cluster)
    assert not comparison.left_out


def test_checks_that_fail_on_all_nodes_are_reported(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = founded(make_cluster)
    comparison = cluster.leader().features.comparison
    with monkeypatch.context() as patch:
        patch.setattr(CaptureEncoder, "step", lambda encoder, slice_ms: encoder.give_up())
        for _ in range(MISSED_MAX):
            assert not comparison.left_out
            begin_check(cluster)
            cluster.advance(100)
    assert comparison.left_out == ["node1"]
    assert_equal(cluster)
    assert not comparison.left_out


def test_a_leader_whose_check_outlasts_the_interval_is_compared(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = founded(make_cluster)
    leader = cluster.leader()
    plant(leader)
    with monkeypatch.context() as patch:
        patch.setattr(leader.persistence.hasher, "step", lambda slice_ms: None)
        for _ in range(2):
            begin_check(cluster)
            cluster.advance(200)
    until(cluster, lambda: leader.group.is_suspect, 1_000)
    until(cluster, lambda: not leader.group.is_suspect)
    assert_equal(cluster)


def test_a_node_is_compared_during_its_snapshot(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = founded(make_cluster)
    persistence = cluster.leader().persistence
    with monkeypatch.context() as patch:
        patch.setattr(persistence._snapshotting, "step", lambda slice_ms: None)
        digest = digest_of_keyspace(cluster.leader().keyspace)
        assert persistence.begin()
        assert_equal(cluster)
        write(cluster, "SET key1 later")
    cluster.advance(100)
    assert [each.digest for each in persistence.snapshots.manifests] == [digest]


def test_a_due_snapshot_does_not_wait_for_a_check(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = founded(make_cluster)
    leader = cluster.leader()
    monkeypatch.setattr(leader.persistence.hasher, "step", lambda slice_ms: None)
    begin_check(cluster)
    leader.settings.snapshot.after_entries = 1
    cluster.advance(500)
    assert leader.persistence.snapshots.newest is not None
    assert leader.persistence.hasher.active


def test_costly_checks_are_rare_and_replicas_of_different_speed_still_meet(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = founded(make_cluster)
    leader = cluster.leader()
    assert_equal(cluster)
    work_ms = property(lambda encoder: 10_000.0 if encoder._env is leader.persistence else 5_000.0)
    monkeypatch.setattr(CaptureEncoder, "work_ms", work_ms)
    equal_at = set()
    for _ in range(9):
        begin_check(cluster)
        cluster.advance(200)
        equal_at.add(leader.features.comparison.equal_index)
        assert not leader.features.comparison.left_out
    assert len(equal_at) == 3


def test_a_follower_that_differs_fetches_the_state_again(make_cluster: Maker) -> None:
    check_repair_of_a_follower(make_cluster)


def test_a_leader_that_differs_transfers_leadership_first(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    leader = cluster.leader()
    plant(leader)
    begin_check(cluster)
    until(cluster, lambda: leader.group.is_suspect)
    assert leader.client().ask("GET key7") == [LOADING]
    until(cluster, lambda: not leader.group.is_suspect)
    assert cluster.leader() is not leader
    assert_equal(cluster)


def test_refetched_snapshot_is_newer_than_the_difference(make_cluster: Maker) -> None:
    """With an older snapshot, the same entries could lead to the same wrong state again."""
    cluster = founded(make_cluster)
    cluster.leader().persistence.save()
    cluster.advance(500)
    write(cluster, "SET key9 new")
    cluster.advance(500)
    follower = cluster.nodes["node2"]
    plant(follower)
    differs = follower.state_machine.applied
    begin_check(cluster)
    until(cluster, lambda: follower.group.is_suspect)
    until(cluster, lambda: not follower.group.is_suspect)
    newest = follower.persistence.snapshots.newest
    assert newest is not None
    assert newest.index >= differs


def test_transaction_that_meets_a_state_refetch_fails_as_a_whole(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    leader = cluster.leader()
    client = leader.client()
    assert client.ask("MULTI", "SET a 1") == [b"OK", b"QUEUED"]
    plant(leader)
    begin_check(cluster)
    until(cluster, lambda: leader.group.is_suspect)
    assert client.ask("SET b 1") == [LOADING]
    until(cluster, lambda: not leader.group.is_suspect)
    cluster.elect(leader.id)
    assert client.ask("SET c 1", "EXEC") == [b"QUEUED", ABORTED]
    assert client.ask("EXISTS a b c") == [0]


def test_two_nodes_that_differ_both_keep_serving(make_cluster: Maker) -> None:
    cluster = founded(make_cluster, 2)
    plant(cluster.nodes["node2"])
    begin_check(cluster)
    until(cluster, lambda: bool(cluster.leader().features.comparison.differing))
    cluster.advance(5_000)
    assert not any(node.group.is_suspect for node in cluster.nodes.values())
    assert cluster.leader().features.comparison.differing == ("node1", "node2")


def test_a_comparison_finds_a_change_without_a_write(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    follower = cluster.nodes["node3"]
    begin_check(cluster)
    cluster.advance(500)
    follower.keyspace.database(0).values[slot_of(b"key7")][b"key7"] = b"flipped"
    begin_check(cluster)
    until(cluster, lambda: follower.group.is_suspect)
    until(cluster, lambda: not follower.group.is_suspect)
    assert_equal(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("late_ms", [0, 300, 1_000, 2_500])
def test_a_restart_does_not_bring_the_wrong_state_back(make_cluster: Maker, late_ms: int) -> None:
    cluster = founded(make_cluster)
    follower = cluster.nodes["node2"]
    plant(follower)
    write(cluster, "SET key9 new")
    follower.persistence.save()
    until(cluster, lambda: follower.persistence.snapshots.newest is not None)
    begin_check(cluster)
    until(cluster, lambda: follower.group.is_suspect)
    cluster.advance(late_ms)
    cluster.crash("node2")
    write(cluster, "SET key8 new")
    cluster.boot("node2")
    restarted = cluster.nodes["node2"]
    wrong = restarted.keyspace.database(0).find(b"key7") == b"wrong"
    assert not wrong or restarted.group.is_suspect
    until(cluster, lambda: not restarted.group.is_suspect)
    assert_equal(cluster)


def crash_before_the_load(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let node2 fetch the leader's snapshot, and crash as if that did not fit next to its wrong data."""
    follower = cluster.nodes["node2"]
    plant(follower)
    with monkeypatch.context() as patch:
        patch.setattr(SnapshotReceiver, "_load", lambda self, manifest: None)
        begin_check(cluster)
        until(cluster, lambda: bool(follower.persistence.snapshots.received))
    cluster.crash("node2")


def test_a_node_that_crashes_while_it_loads_the_right_data_does_not_fetch_it_again(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = founded(make_cluster)
    crash_before_the_load(cluster, monkeypatch)
    restarted = cluster.boot("node2").nodes["node2"]
    assert not restarted.persistence.refetching.active
    assert_equal(cluster)


@pytest.mark.parametrize("marker", [b"corrupt", b"1000\n"], ids=["unknown entry", "later entry"])
def test_a_received_snapshot_repairs_only_a_difference_that_is_known_to_precede_it(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, marker: bytes
) -> None:
    cluster = founded(make_cluster)
    crash_before_the_load(cluster, monkeypatch)
    (cluster.path / "node2" / "refetch").write_bytes(marker)
    assert cluster.boot("node2").nodes["node2"].persistence.refetching.active


def test_a_difference_is_found_while_snapshots_are_taken(make_cluster: Maker) -> None:
    cluster = founded(make_cluster, snapshot={"interval_s": 5, "after_entries": 1_000})
    plant(cluster.nodes["node2"])
    for _ in range(4):
        begin_check(cluster)
        cluster.nodes["node3"].persistence.begin()
        cluster.advance(700)
        cluster.leader().persistence.begin()
        cluster.advance(700)
    assert cluster.nodes["node2"].keyspace.database(0).find(b"key7") == b"7"
    assert_equal(cluster)
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot().elect()
    assert_equal(cluster)


def test_isolated_node_serves_nothing_until_it_has_fetched_the_state(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    follower = cluster.nodes["node2"]
    plant(follower)
    begin_check(cluster)
    until(cluster, lambda: follower.group.is_suspect)
    cluster.isolate("node2")
    write(cluster, "SET key8 new")
    cluster.advance(5_000)
    assert follower.group.is_suspect
    cluster.heal()
    until(cluster, lambda: not follower.group.is_suspect)
    assert_equal(cluster)


def remove(cluster: Cluster, name: str) -> None:
    order = cluster.leader().client().send(f"RAFT REMOVE {name}")
    cluster.advance(1_500)
    assert order.take() == [b"OK"]


def test_members_change_while_a_node_fetches_the_state(make_cluster: Maker) -> None:
    cluster = founded(make_cluster)
    wrong = cluster.nodes["node2"]
    plant(wrong)
    begin_check(cluster)
    until(cluster, lambda: wrong.group.is_suspect)
    remove(cluster, "node3")
    until(cluster, lambda: not wrong.group.is_suspect)
    assert wrong.keyspace.database(0).find(b"key7") == b"7"


def test_last_member_serves_its_own_state(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    """`ironkv recover` leaves such a member after the permanent loss of the others."""
    cluster = founded(make_cluster)
    last = cluster.nodes["node2"]
    monkeypatch.setattr(last.persistence, "on_snapshot_part", lambda *_: None)  # no snapshot arrives
    last.persistence.refetch(1)
    cluster.advance(2_000)
    assert last.group.is_suspect
    monkeypatch.setattr(last.features.comparison, "_has_other_voters", lambda: False)
    cluster.advance(500)
    assert not last.group.is_suspect
    cluster.crash("node2")
    assert not cluster.boot("node2").nodes["node2"].group.is_suspect
