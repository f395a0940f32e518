"""Snapshot policy: when a snapshot is due, and when a running one must hurry."""

from ironkv.config.settings import SnapshotSection
from ironkv.storage.snapshots.policy import SnapshotPolicy
from ironkv.storage.snapshots.store import Manifest

MB = 1 << 20


def test_a_running_snapshot_is_late_once_the_next_one_is_due() -> None:
    compaction = SnapshotPolicy(SnapshotSection(after_journal_bytes=16 * MB), 0.0)
    compaction.advanced(1, 16 * MB)
    assert compaction.due(1.0)
    compaction.begun(1.0)
    compaction.advanced(2, 15 * MB)
    assert not compaction.behind
    compaction.advanced(3, MB)
    assert compaction.behind


def test_a_snapshot_that_failed_on_a_full_disk_is_retried_soon() -> None:
    """The snapshot fails a moment before the node reports that disk space is short."""
    compaction = SnapshotPolicy(SnapshotSection(), 0.0)
    compaction.advanced(1, 100)
    compaction.begun(0.0)
    compaction.finished(None, 0, 10.0)
    assert not compaction.due(1_000.0, short_of_room=True)
    assert compaction.due(2_500.0, short_of_room=True)
    assert not compaction.due(2_500.0)


def test_entries_that_followers_need_are_kept_up_to_a_limit() -> None:
    compaction = SnapshotPolicy(SnapshotSection(after_journal_bytes=16 * MB, trailing_log_bytes=MB), 0.0)
    for entry in range(1, 61):
        compaction.advanced(entry, MB)
    compaction.begun(1.0)
    compaction.finished(Manifest(60, 1, 0, 5, b""), 10, 2.0)
    assert compaction.trim_to(1 << 63, 60) == 59
    assert compaction.trim_to(1 << 63, 30) == 30
    for entry in range(61, 121):
        compaction.advanced(entry, MB)
    assert compaction.trim_to(1 << 63, 30) == 56, "four times what makes a snapshot due"


def test_entries_after_the_snapshot_are_kept_although_no_follower_needs_them() -> None:
    policy = SnapshotPolicy(SnapshotSection(trailing_log_entries=1), 0.0)
    policy.advanced(10, MB)
    policy.begun(1.0)
    policy.finished(Manifest(10, 1, 0, 5, b""), 10, 2.0)
    policy.advanced(100, MB)
    assert policy.trim_to(1 << 63, 100) == 10
    assert policy.trim_to(1 << 63, 100, keep_tail=False) == 10


def test_a_failed_snapshot_is_repeated_soon_if_a_follower_waits() -> None:
    """A follower without a state refuses all clients until it has received one."""
    policy = SnapshotPolicy(SnapshotSection(interval_s=1), 0.0)
    policy.advanced(10, MB)
    policy.begun(0.0)
    policy.finished(None, 0, 0.0)
    assert not policy.due(1_999, wanted=True)
    assert policy.due(2_000, wanted=True)
    assert not policy.due(59_999)
    assert policy.due(60_000)


def test_work_of_applying_makes_a_snapshot_due_unless_the_snapshot_is_more_work() -> None:
    policy = SnapshotPolicy(SnapshotSection(), 0.0)
    policy.advanced(1, 40, 2_900.0)
    assert not policy.due(1.0)
    policy.advanced(2, 40, 100.0)
    assert policy.due(1.0)
    policy.begun(1.0)
    policy.finished(Manifest(2, 1, 0, 5, b""), 1_000_000_000, 2.0, work_ms=20_000.0)
    policy.advanced(3_000_000, 40, 79_000.0)
    assert not policy.due(1_000.0)
    policy.advanced(3_000_001, 40, 2_000.0)
    assert policy.due(1_000.0)
    assert not policy.behind, "clients do not wait for the sake of a restart"


def test_a_successful_snapshot_ends_the_pause_after_a_failed_one() -> None:
    policy = SnapshotPolicy(SnapshotSection(after_entries=1), 0.0)
    policy.advanced(1, 100)
    for manifest in (None, Manifest(1, 1, 1, 0, b"")):
        policy.begun(0.0)
        policy.finished(manifest, 100, 0.0)
    policy.advanced(2, 100)
    assert policy.due(300.0)


def test_a_saturated_node_pauses_between_snapshots_unless_the_journal_is_long() -> None:
    policy = SnapshotPolicy(SnapshotSection(), 0.0)
    policy.advanced(1, MB)
    policy.begun(0.0)
    policy.advanced(2, MB, 5_000.0)
    policy.finished(Manifest(1, 1, 1, 0, b""), MB, 10_000.0, work_ms=1_000.0)
    assert not policy.due(29_000.0)
    assert policy.due(30_000.0)
    policy.advanced(3, 128 * MB)
    assert policy.due(10_000.0)


def test_the_interval_begins_with_the_first_change() -> None:
    policy = SnapshotPolicy(SnapshotSection(interval_s=10), 0.0)
    assert not policy.due(50_000.0)
    policy.advanced(1, 40)
    assert not policy.due(59_999.0)
    assert policy.due(60_000.0)
