"""An archive with a missing, damaged, foreign or reordered object: it is named, and nothing is restored."""

import shutil
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import msgspec
import pytest

from ironkv.errors import FatalError
from ironkv.modules.archive.store import objects
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Point
from ironkv.modules.archive.store.maintenance import RetentionPolicy
from ironkv.modules.archive.store.objects import Archive, stamp_of
from ironkv.state.machine import entry_codec
from ironkv.storage.snapshots.store import Manifest
from ironkv.testing import Server
from tests.modules.archive.helpers import catch_up, ironkv, restore, state_of, uploader_of

pytestmark = pytest.mark.system


class Sample(NamedTuple):
    """An archive: a snapshot, three segments, a snapshot of several parts, and three more segments."""

    path: Path
    newest: Manifest

    @property
    def url(self) -> str:
        return f"file://{self.path}"

    def segment(self, number: int) -> Path:
        return sorted(self.path.glob("log/*"))[number]

    def part(self, kind: str, number: int) -> Path:
        return sorted(self.path.glob(f"snapshots/*-{kind}-*/*"))[number]


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Sample:
    path = tmp_path_factory.mktemp("original") / "archive"
    with Server() as node, node.connect() as client, pytest.MonkeyPatch.context() as patch:
        patch.setattr(objects, "OBJECT_BYTES", 200)
        client.call("SET", "counter", 0)
        with closing(uploader_of(f"file://{path}", node, RetentionPolicy(snapshot_every_s=0))) as uploader:
            catch_up(uploader)
            for number in range(6):
                client.call("MSET", f"key{number}", number, "last", number)
                client.call("INCR", "counter")
                catch_up(uploader)
                if number == 2:
                    patch.setattr(uploader.maintenance, "_join_segments", lambda *_: None)
                    assert uploader.maintenance.do_chores(0) == []
            assert uploader.position is not None
            uploader.archive.describe(uploader.position.entry)
        return Sample(path, state_of(node))


@pytest.fixture
def sample(original: Sample, tmp_path: Path) -> Sample:
    return original._replace(path=shutil.copytree(original.path, tmp_path / "archive"))


def remove(file: Path) -> str:
    file.unlink()
    return f"log/{file.name[:16]}-*" if file.parent.name == "log" else file.name


def flip(file: Path) -> str:
    data = bytearray(file.read_bytes())
    data[-5] ^= 1
    file.write_bytes(data)
    return file.name


def cut(file: Path) -> str:
    file.write_bytes(file.read_bytes()[: len(objects.MAGIC)])
    return file.name


def swap(one: Path, other: Path) -> str:
    data = one.read_bytes()
    one.write_bytes(other.read_bytes())
    other.write_bytes(data)
    return one.name


def rewrite(sample: Sample, number: int, cluster_id: str = "", later_ms: int = 0, key: bytes = b"") -> str:
    """Replace a segment by a valid one of another cluster, of a diverged copy, or with another write."""
    archive = Archive(Bucket(sample.url))
    name = sample.segment(number).name
    catalog = archive.catalog()
    segment = catalog.segments[number]
    before, *entries = archive.entries(catalog, segment.first - 2, segment.end.entry)
    if key:
        data = entry_codec.encode(stamp_of(entries[0]), [[b"SET", key, b"1"]])
        entries[0] = msgspec.structs.replace(entries[0], data=data)
    archive.cluster_id = cluster_id or archive.cluster_id
    archive.put_entries(Point(before.index, before.term, 0), stamp_of(before) + later_ms, entries)
    return name


NEEDED: dict[str, Callable[[Sample], str]] = {
    "missing segment": lambda sample: remove(sample.segment(4)),
    "missing last segment": lambda sample: remove(sample.segment(5)),
    "damaged segment": lambda sample: flip(sample.segment(4)),
    "empty segment": lambda sample: cut(sample.segment(5)),
    "reordered segments": lambda sample: swap(sample.segment(3), sample.segment(4)),
    "foreign segment": lambda sample: rewrite(sample, 4, cluster_id="0123456789abcdef"),
    "segment of a diverged copy": lambda sample: rewrite(sample, 4, later_ms=1),
    "damaged snapshot": lambda sample: flip(sample.part("periodic", 1)),
    "reordered snapshot": lambda sample: swap(sample.part("periodic", 0), sample.part("periodic", 1)),
    "part of another snapshot": lambda sample: swap(sample.part("periodic", 0), sample.part("start", 0)),
}
"""Damage to what the newest point needs. Each function returns the name that must be reported."""

NOT_NEEDED: dict[str, Callable[[Sample], str]] = {
    "missing old segment": lambda sample: remove(sample.segment(1)),
    "damaged old segment": lambda sample: flip(sample.segment(1)),
    "old segment with another write": lambda sample: rewrite(sample, 1, key=b"invented") and "other data",
    "missing part of the newest snapshot": lambda sample: remove(sample.part("periodic", 0)),
    "missing description": lambda sample: remove(sample.path / "archive.json"),
    "foreign file": lambda sample: shutil.copy(sample.segment(0), sample.path / "notes.txt").name,
}


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("damage", NEEDED)
def test_needed_object_is_named_and_nothing_is_restored(sample: Sample, tmp_path: Path, damage: str) -> None:
    name = NEEDED[damage](sample)
    verified = ironkv("archive", "verify", sample.url, "-q")
    restored = restore(sample.url, tmp_path / "new")
    assert (verified.status, restored.status) == (70, 70)
    assert name in verified.out
    assert name in restored.err
    assert not (tmp_path / "new").exists()


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("damage", NOT_NEEDED)
def test_other_object_is_named_and_the_newest_point_is_right(sample: Sample, damage: str) -> None:
    name = NOT_NEEDED[damage](sample)
    verified = ironkv("archive", "verify", sample.url, "-q", "--json")
    assert verified.status == 70
    facts = verified._replace(status=0).json
    assert name in " ".join(facts["problems"])
    assert facts["digest"] == sample.newest.digest.hex()


@pytest.mark.parametrize(("kind", "gaps"), [("start", 1), ("periodic", 0)])
def test_archive_verifies_again_without_its_corrupt_snapshot(sample: Sample, kind: str, gaps: int) -> None:
    part = sample.part(kind, 0)
    flip(part)
    assert ironkv("archive", "verify", sample.url, "-q").status == 70
    shutil.rmtree(part.parent)
    facts = ironkv("archive", "verify", sample.url, "-q", "--json").json
    assert (len(facts["gaps"]), facts["digest"]) == (gaps, sample.newest.digest.hex())
    shutil.rmtree(sample.path / "snapshots")
    assert ironkv("archive", "verify", sample.url, "-q").status == 70


def test_archive_without_recent_writes_fails_with_max_age(sample: Sample) -> None:
    recent = ironkv("archive", "verify", sample.url, "-q", "--max-age", 86_400)
    assert (recent.status, "age of the newest write: " in recent.out) == (0, True)
    outdated = ironkv("archive", "verify", sample.url, "-q", "--max-age", 0.001)
    assert (outdated.status, "has no write of the last" in outdated.out) == (70, True)


def test_write_from_a_clock_that_was_ahead_fails_with_max_age(
    sample: Sample, monkeypatch: pytest.MonkeyPatch
) -> None:
    year_ago = SimpleNamespace(time=lambda: time.time() - 365 * 86_400)
    monkeypatch.setattr("ironkv.modules.archive.cli.archive.time", year_ago)
    verified = ironkv("archive", "verify", sample.url, "-q", "--max-age", 86_400)
    assert (verified.status, "newest write: 365 d in the future" in verified.out) == (70, True)


def test_whole_archive_verifies(sample: Sample) -> None:
    facts = ironkv("archive", "verify", sample.url, "-q", "--json").json
    assert (facts["compared"], facts["digest"]) == (1, sample.newest.digest.hex())


def test_points_before_a_missing_segment_are_restored_with_a_warning(sample: Sample, tmp_path: Path) -> None:
    before = int(sample.segment(4).name[:16]) - 1
    name = remove(sample.segment(4))
    assert ironkv("archive", "list", sample.url).status == 1
    assert f"--at {before}" in restore(sample.url, tmp_path / "new").err
    restored = restore(sample.url, tmp_path / "new", "--at", before)
    assert restored.json["index"] == before
    assert name in restored.err


def test_every_flipped_or_missing_byte_of_a_segment_is_found(sample: Sample) -> None:
    archive = Archive(Bucket(sample.url))
    file = sample.segment(0)
    segment = archive.catalog().segments[0]
    data = file.read_bytes()
    for place in range(len(data)):
        for spoiled in (data[:place], data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]):
            file.write_bytes(spoiled)
            with pytest.raises(FatalError, match=file.name):
                archive.segment_frames(segment)
