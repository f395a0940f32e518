"""Segments that overlap, as they do when two uploaders have run at the same time after a failover."""

import io
import threading
import tracemalloc
from pathlib import Path
from unittest.mock import Mock

import pyrage
import pytest

from ironkv.modules.archive.store import mixtures
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Point, Segment
from ironkv.modules.archive.store.maintenance import ArchiveMaintenance, RetentionPolicy
from ironkv.modules.archive.store.objects import Archive
from ironkv.raft.messages import NOOP, Entry

pytestmark = pytest.mark.system

MB = 1 << 20


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    archive = Archive(Bucket(f"file://{tmp_path}"))
    archive.cluster_id = "shop"
    return archive


def put_merged(
    archive: Archive, indexes: range, per_frame: int, entry_bytes: int = 1, changed: int = 0
) -> Segment:
    """Write a segment with several frames. The entry with the index `changed` is that of another log."""
    run = []
    frames = []
    for first in indexes[::per_frame]:
        entries = [
            Entry(index, 1, NOOP, (b"b" if index == changed else b"a") * entry_bytes)
            for index in range(first, min(first + per_frame, indexes.stop))
        ]
        run.append(Segment(first, archive.put_entries(Point(first - 1, 1, 0), 0, entries)))
        frames += archive.segment_frames(run[-1])
        archive.bucket.delete(run[-1].name)
    archive.put_joined(run, frames)
    return Segment(indexes.start, run[-1].end)


@pytest.mark.parametrize("later", [range(5, 17), range(5, 10), range(12, 20)], ids=str)
def test_a_difference_is_found_in_every_shared_entry_and_in_no_other(archive: Archive, later: range) -> None:
    put_merged(archive, range(1, 13), per_frame=3)
    for changed in later:
        put_merged(archive, later, per_frame=2, changed=changed)
        assert len(mixtures.sides(archive, archive.catalog())) == (2 if changed < 13 else 0)


def test_merged_segments_are_compared_without_keeping_their_entries(archive: Archive) -> None:
    """In a container of 512 MB, the kernel has killed each new uploader during this comparison."""
    put_merged(archive, range(1, 61), per_frame=1, entry_bytes=MB)
    put_merged(archive, range(60, 121), per_frame=1, entry_bytes=MB)
    catalog = archive.catalog()
    tracemalloc.start()
    try:
        assert not mixtures.sides(archive, catalog)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 8 * MB


def test_a_segment_is_not_downloaded_for_a_comparison_with_encrypted_entries(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A store that denies deletions keeps every small segment beside the merged one."""
    archive.recipients = [pyrage.x25519.Identity.generate().to_public()]
    put_merged(archive, range(11, 13), per_frame=1)
    put_merged(archive, range(13, 15), per_frame=1)
    merged = put_merged(archive, range(9, 20), per_frame=3)
    catalog = archive.catalog()
    get = Mock(wraps=archive.bucket.get)
    monkeypatch.setattr(archive.bucket, "get", get)
    assert not mixtures.sides(archive, catalog)
    get.assert_called_once_with(merged.name)


def merge(archive: Archive) -> None:
    """Merge all that can be merged, as a long-running uploader does."""
    chores = ArchiveMaintenance(Mock(), RetentionPolicy(), threading.Event())
    for _ in range(2):
        chores._join_segments(archive, archive.catalog(), 1 << 40)


@pytest.fixture
def key(archive: Archive) -> pyrage.x25519.Identity:
    """Encrypt the archive, give it a snapshot, and return the private key."""
    identity = pyrage.x25519.Identity.generate()
    archive.recipients = [identity.to_public()]
    for write in archive.snapshot_parts(Point(4, 1, 0), io.BytesIO(b"state"), is_start=True):
        write()
    return identity


def test_a_merge_keeps_both_sides_of_an_encrypted_mixture(
    archive: Archive, key: pyrage.x25519.Identity
) -> None:
    """The uploader has no private key, so it cannot see that the overlapping segments differ."""
    original = [put_merged(archive, each, 9) for each in (range(5, 10), range(10, 14))]
    clone = [put_merged(archive, each, 9, changed=each[1]) for each in (range(5, 8), range(8, 16))]
    for each in (range(16, 18), range(18, 20)):
        last = put_merged(archive, each, 9)
    merge(archive)
    assert {each.name for each in archive.catalog().segments} == {
        each.name for each in (*original, *clone, Segment(16, last.end))
    }
    reader = Archive(archive.bucket, identities=[key])
    assert len(mixtures.sides(reader, reader.catalog())) == 2


@pytest.mark.usefixtures("key")
def test_an_interrupted_merge_of_encrypted_segments_is_completed(archive: Archive) -> None:
    run = [put_merged(archive, each, 9) for each in (range(5, 8), range(8, 10))]
    archive.put_joined(run, [frame for each in run for frame in archive.segment_frames(each)])
    last = put_merged(archive, range(10, 12), 9)
    merge(archive)
    assert [each.name for each in archive.catalog().segments] == [Segment(5, last.end).name]
