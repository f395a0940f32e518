"""Disk space: which writes are allowed while a disk becomes full."""

from __future__ import annotations

from pathlib import Path

import pytest

from ironkv.errors import Fault
from ironkv.storage import disk_space
from ironkv.storage.disk_space import DiskSpace, preallocated_bytes

MB = 1 << 20
RESERVE = 64 * MB


@pytest.fixture
def disk(tmp_path: Path) -> DiskSpace:
    return DiskSpace(tmp_path, 0, RESERVE, 1 << 30)


@pytest.mark.parametrize(
    ("free", "size", "held", "may"),
    [
        (RESERVE + 2 * MB, 2 * MB, 0, True),
        (RESERVE + MB, 2 * MB, 0, False),
        (RESERVE + MB, 2 * MB, MB, True),
        (RESERVE // 2, 2 * MB, 4 * MB, True),
        (RESERVE // 8 + MB, 2 * MB, 1 << 40, False),  # enough free pages, but maybe not contiguous
        (RESERVE // 8 + MB, MB, 1 << 40, True),
    ],
)
def test_a_snapshot_leaves_enough_space_for_the_journal(
    disk: DiskSpace, monkeypatch: pytest.MonkeyPatch, free: int, size: int, held: int, may: bool
) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: free)
    assert disk.for_snapshot(size, held, RESERVE) == may


def test_only_a_small_snapshot_may_use_the_reserve(disk: DiskSpace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: RESERVE // 2)
    assert disk.for_snapshot(MB, 0, 0)
    assert not disk.for_snapshot(MB, 0, RESERVE // 8)
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: RESERVE // 8)
    assert not disk.for_snapshot(MB, 0, 0)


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
    disk: DiskSpace, monkeypatch: pytest.MonkeyPatch, size: int, free: int, journal_used: int,
    journal_free: int,
    may: bool,
) -> None:  # fmt: skip
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: free)
    why = disk.for_entry(size, journal_used=journal_used, journal_free=journal_free)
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


def test_deleted_directory_is_a_fault_that_says_what_to_do(disk: DiskSpace, tmp_path: Path) -> None:
    tmp_path.rmdir()
    with pytest.raises(Fault, match="was deleted or moved while the node ran"):
        disk.shortage(used=0, journal_used=0, journal_free=0, refusing=False)
    assert not disk_space.is_full(tmp_path)
