"""Disk space: which writes are allowed while a disk becomes full."""

import random
import re
from contextlib import closing, suppress
from pathlib import Path

import pytest

from ironkv.errors import FatalError
from ironkv.storage import disk_space
from ironkv.storage.disk_space import DiskSpace, DiskUsage, preallocated_bytes
from ironkv.storage.snapshots.store import Chunk, Manifest, SnapshotStore

MB = 1 << 20
RESERVE = 64 * MB


@pytest.fixture
def disk(tmp_path: Path) -> DiskSpace:
    return DiskSpace(tmp_path, 0, RESERVE, 1 << 30)


@pytest.mark.parametrize(
    ("free", "size", "held", "may"),
    [
        (RESERVE + 8 * MB, 2 * MB, 0, True),
        (RESERVE + MB, 2 * MB, 0, False),
        (RESERVE + MB, 2 * MB, MB, False),
        (RESERVE // 2, 2 * MB, 4 * MB, True),
        (2 * MB, 2 * MB, 1 << 40, False),  # enough free pages, but maybe not contiguous
        (2 * MB, MB, 1 << 40, True),
    ],
)
def test_a_snapshot_leaves_enough_space_for_the_journal(
    disk: DiskSpace, monkeypatch: pytest.MonkeyPatch, free: int, size: int, held: int, may: bool
) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: free)
    assert disk.for_snapshot(size, held, is_last=False) == may


def test_only_the_end_of_a_snapshot_may_use_the_reserve(
    disk: DiskSpace, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: RESERVE // 2)
    assert disk.for_snapshot(MB, 0, is_last=True)
    assert not disk.for_snapshot(MB, 0, is_last=False)


def test_a_snapshot_leaves_the_reserve_although_the_free_space_is_counted_late(
    disk: DiskSpace, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Btrfs subtracts a write from its free space only at its next commit."""
    free = RESERVE + 1000 * MB
    reported = [free]
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: reported[-1])
    monkeypatch.setattr(disk_space, "update_free_bytes", lambda path: reported.append(free))
    while free > 0 and disk.for_snapshot(2 * MB, 0, is_last=False):
        free -= 2 * MB
    assert RESERVE <= free <= RESERVE + 8 * MB
    assert len(reported) <= 10, "only a few of the 500 writes wait for a commit"


def holding(saved_mb: int, unsaved_mb: int = 0, journal_mb: int = 100) -> DiskUsage:
    """Return the usage of a disk that has 1,000 MiB beside its reserve."""
    return DiskUsage(
        free=RESERVE + (1000 - saved_mb - journal_mb) * MB,
        reserve=RESERVE,
        journal_used=unsaved_mb * MB,
        journal_free=(journal_mb - unsaved_mb) * MB,
        snapshots_used=saved_mb * MB,
        saved=saved_mb * MB,
        unsaved=unsaved_mb * MB,
    )


@pytest.mark.parametrize(
    ("usage", "is_refused"),
    [
        (holding(363), False),
        (holding(364), True),
        (holding(314, 49), False),
        (holding(314, 51), True),
        (holding(272, journal_mb=400), False),
        (holding(273, journal_mb=400), True),
    ],
)
def test_data_is_refused_while_the_next_snapshot_still_fits(
    disk: DiskSpace, usage: DiskUsage, is_refused: bool
) -> None:
    assert (disk.shortage(usage, refusing=False) is not None) == is_refused


@pytest.mark.parametrize("usage", [holding(450), holding(10, journal_mb=1000), DiskUsage(0, RESERVE)])
def test_the_amount_that_is_called_missing_ends_the_refusal(disk: DiskSpace, usage: DiskUsage) -> None:
    (amount,) = re.findall(r"(\d+) MiB missing", disk.shortage(usage, refusing=False) or "")
    enough = usage.free + int(amount) * MB
    assert disk.shortage(usage._replace(free=enough), refusing=True) is None
    assert disk.shortage(usage._replace(free=enough - MB), refusing=True) is not None


def test_compaction_is_advised_only_if_a_file_has_the_missing_space(disk: DiskSpace) -> None:
    assert "compact" in str(disk.shortage(holding(10, journal_mb=990), refusing=True))
    assert "compact" in str(disk.shortage(DiskUsage(MB, RESERVE, snapshots_free=500 * MB), refusing=True))
    assert "compact" not in str(disk.shortage(holding(450), refusing=True))


def test_snapshots_begin_earlier_if_their_file_has_taken_the_space_of_the_journal() -> None:
    assert DiskUsage(RESERVE + 30 * MB, RESERVE, snapshots_free=970 * MB).growth_max == 10 * MB


def test_older_snapshots_give_way_to_the_next_one() -> None:
    assert [holding(saved).snapshots_max for saved in (140, 230, 360, 500)] == [4, 2, 1, 1]


def test_a_large_entry_must_fit_into_the_snapshots_unless_it_deletes(disk: DiskSpace) -> None:
    assert disk.for_entry(60 * MB, holding(300), refusing=False) is None
    assert "missing" in str(disk.for_entry(150 * MB, holding(300), refusing=False))
    assert disk.for_entry(2 * MB, holding(363), refusing=False) is None
    assert disk.for_entry(50 * MB, holding(410), refusing=True) is None


def images(count: int, size: int, step: int = 1) -> list[Chunk]:
    chance = random.Random(count)
    return [Chunk((0, group), 0, [0, chance.randbytes(size)], last=True) for group in range(0, count, step)]


@pytest.mark.parametrize("is_scattered", [False, True])
def test_repeated_failures_of_a_snapshot_leave_the_reserve(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_scattered: bool
) -> None:
    space = DiskSpace(tmp_path, 0, 4 * MB, 1 << 30)
    with closing(SnapshotStore(tmp_path / "snapshots")) as store:
        monkeypatch.setattr(disk_space, "free_bytes", lambda path: 10 * MB - store.view()["bytes_used"])
        store.space.allows = space.for_snapshot
        if is_scattered:  # replace every second image, which leaves small holes
            for index in (1, 2):
                store.clear_leftovers()
                store.put(index, images(200, 10_000, step=index))
                store.finish(Manifest(index, 1, 1, 0, b""))
            store.prune(1)
            assert 200 * 10_000 < store.space.newest_bytes <= 200 * 16_384
        for index in range(3, 9):
            store.clear_leftovers()
            with suppress(FatalError):
                for chunk in images(40, 200_000):
                    store.put(index, [chunk])
            assert store.space.refused_bytes > MB, "each attempt reuses the pages of the last one"
            assert space.free >= 4 * MB


@pytest.mark.parametrize(
    ("size", "free", "journal_used", "journal_free", "may"),
    [
        (50 * MB, RESERVE + 50 * MB, 0, 0, True),
        (50 * MB, 50 * MB, 0, 0, False),
        (50 * MB, 0, 0, 300 * MB, True),
        (50 * MB, 1 << 40, (1 << 30) - 60 * MB, 0, False),  # the map is full
    ],
)
def test_a_large_entry_needs_enough_space(
    disk: DiskSpace, size: int, free: int, journal_used: int, journal_free: int, may: bool
) -> None:
    why = disk.for_entry(size, DiskUsage(free, RESERVE, journal_used, journal_free), refusing=True)
    assert (why is None) == may


def test_preallocated_bytes_of_a_file(tmp_path: Path) -> None:
    file = tmp_path / "data.mdb"
    assert preallocated_bytes(file, 0) == 0
    file.write_bytes(b"x" * MB)
    assert preallocated_bytes(file, MB // 2) == MB // 2
    assert preallocated_bytes(file, 2 * MB) == 0
    with file.open("r+b") as sparse:
        sparse.truncate(1 << 30)
    assert preallocated_bytes(file, MB) < 64 << 10, "a hole is no room"


def test_a_deleted_directory_still_has_space_for_the_snapshot_of_a_backup(tmp_path: Path) -> None:
    tmp_path.rmdir()
    assert DiskSpace(tmp_path, 0, MB, 1 << 30).for_snapshot(MB, 0, is_last=False)
    assert not disk_space.is_full(tmp_path)


@pytest.mark.parametrize(
    ("journal_mb", "older_mb", "quota_mb", "stays"),
    [(50, 200, 0, True), (170, 0, 0, False), (50, 400, 0, False), (50, 200, 500, False), (0, 200, 900, True)],
)
def test_history_gives_way_before_anything_is_refused(
    tmp_path: Path, journal_mb: int, older_mb: int, quota_mb: int, stays: bool
) -> None:
    space = DiskSpace(tmp_path, quota_mb << 20, 64 << 20, 1 << 40)
    usage = DiskUsage(
        free=(1_024 - journal_mb - older_mb - 100) << 20,
        reserve=64 << 20,
        journal_used=journal_mb << 20,
        snapshots_used=(100 + older_mb) << 20,
        saved=100 << 20,
    )
    assert space.for_history(usage, older_mb << 20) is stays
    assert stays or space.shortage(usage, refusing=False) is None


@pytest.mark.parametrize("quota_mb", [0, 320])
@pytest.mark.parametrize(("journal_mb", "journal_free_mb"), [(10, 0), (10, 300), (40, 100)])
def test_the_shortage_begins_at_the_maximum_of_unsaved_entries(
    tmp_path: Path, journal_mb: int, journal_free_mb: int, quota_mb: int
) -> None:
    space = DiskSpace(tmp_path, quota_mb << 20, 64 << 20, 1 << 40)
    usage = DiskUsage(
        free=(1_024 - journal_mb - journal_free_mb - 250) << 20,
        reserve=64 << 20,
        journal_used=journal_mb << 20,
        journal_free=journal_free_mb << 20,
        snapshots_used=250 << 20,
        saved=250 << 20,
        unsaved=5 << 20,
    )
    further = space.unsaved_max(usage) - usage.unsaved
    assert space.shortage(usage.with_entry(further - 10), refusing=False) is None
    assert space.shortage(usage.with_entry(further + 10), refusing=False) is not None
