"""`ironkv-compact`: a smaller directory with exactly the same state, wherever the tool was interrupted."""

import json
import os
import random
import shutil
import subprocess
import sys
import tracemalloc
from pathlib import Path

import msgspec
import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import compact
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.message_pack import pack
from ironkv.state.keyspace import slot_codec
from ironkv.storage import archive_marks
from ironkv.storage.directory import DataDirectory
from ironkv.storage.journal import Journal
from tests.cli.conftest import Builder, fill
from tests.profiles import chosen
from tests.support.small_disk import small_disk


def state(path: Path) -> tuple[int, bytes]:
    with OfflineNode(path) as node:
        machine = node.state()
        return machine.applied, slot_codec.digest_of_keyspace(machine.keyspace)


class Crash(BaseException):
    pass


def silent(doing: str, done: float) -> None:
    pass


@pytest.mark.smoke
def test_compaction_folds_the_log_and_frees_disk_space(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(builder, 300)
    for _ in range(300):
        builder.write(f"SET big {'x' * 5000}")
    builder.write("SET unsure x", commit=False)
    digest = slot_codec.digest_of_keyspace(builder.machine.keyspace)
    applied = builder.machine.applied
    path = builder.stop()
    assert main(["compact", str(path), "--dry-run"]) == 0
    assert "would replace" in capsys.readouterr().out
    assert main(["compact", str(path), "--json"]) == 0
    facts = json.loads(capsys.readouterr().out)
    assert facts["bytes_after"] < facts["bytes_before"] / 5
    assert (facts["compacted_up_to"], facts["entries_kept"], facts["digest"]) == (applied, 1, digest.hex())
    assert state(path) == (applied, digest)
    with OfflineNode(path) as node:
        assert [entry.index for entry in node.entries()] == [applied + 1], "what may be committed stays"
        assert (node.journal.term_at_open, node.journal.voted_for) == (1, "n1")
    assert main(["verify", str(path)]) == 0


@pytest.mark.system
@pytest.mark.parametrize(("needed", "first"), [(-1, 36), (27, 36), (28, 29), (31, 31), (35, 35), (99, 36)])
def test_entries_that_an_archive_needs_are_kept(
    builder: Builder, monkeypatch: pytest.MonkeyPatch, needed: int, first: int
) -> None:
    monkeypatch.setattr(compact, "BATCH_BYTES", 100)
    fill(builder)
    builder.write("SET unsure x", commit=False)
    path = builder.stop()
    marks = {"s3://b/p": archive_marks.Mark(needed, needed), "s3://b/ahead": archive_marks.Mark(99, 99)}
    (path / archive_marks.FILE).write_bytes(msgspec.json.encode(marks))
    expected = state(path)
    with OfflineNode(path) as node:
        assert (node.journal.first_index, node.committed) == (29, 35)
        entries = [*node.entries(first)]
    assert main(["compact", str(path), "-q"]) == 0
    assert state(path) == expected
    with OfflineNode(path) as node:
        assert [*node.entries()] == entries
    assert main(["verify", str(path), "-q"]) == 0


STEPS = ("clear", "snapshots", "journal", "verify", "swap snapshots", "swap journal", "tidy")


@pytest.mark.system
@pytest.mark.parametrize("at", STEPS)
def test_interruption_at_any_step_loses_nothing(builder: Builder, at: str) -> None:
    fill(builder)
    builder.write("SET unsure x", commit=False)
    expected = builder.machine.applied, slot_codec.digest_of_keyspace(builder.machine.keyspace)
    path = builder.stop()

    def step(name: str) -> None:
        if name == at:
            raise Crash

    with OfflineNode(path) as node, pytest.raises(Crash):
        compact.compact(node, silent, step)
    assert state(path) == expected
    with OfflineNode(path) as node:
        assert node.last == expected[0] + 1
    assert main(["compact", str(path)]) == 0
    assert state(path) == expected
    assert not (path / compact.TEMPORARY).exists()


@pytest.mark.system
@pytest.mark.slow
def test_full_disk_leaves_the_directory_unchanged(builder: Builder, tmp_path: Path) -> None:
    fill(builder)
    chance = random.Random(4)
    for n in range(60):
        builder.write(f"SET random{n} {chance.randbytes(10_000).hex()}")
    expected = builder.machine.applied, slot_codec.digest_of_keyspace(builder.machine.keyspace)
    path = builder.stop()
    size_kb = sum(file.stat().st_size for file in path.rglob("*")) >> 10
    ended = []
    for spare_kb in chosen((24, 64, 120, 300, 700, 900, 1_100, 8_000), in_ci=(24, 700, 8_000)):
        with small_disk(tmp_path / f"disk{spare_kb}", size_kb + spare_kb) as disk:
            node = shutil.copytree(path, disk / "node", ignore=shutil.ignore_patterns("lock.mdb"))
            done = subprocess.run(
                [sys.executable, "-m", "ironkv.cli", "compact", node], capture_output=True, check=False
            )
            ended.append(done.returncode)
            assert done.returncode in (0, 1), done.stderr
            assert state(node) == expected
            assert not (node / compact.TEMPORARY).exists()
    assert ended[0] != 0
    assert ended[-1] == 0


@pytest.mark.system
def test_root_does_not_change_the_directory_of_another_user(
    builder: Builder, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(builder)
    path = builder.stop()
    if os.geteuid() == 0:
        os.chown(path / "identity", 65534, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    before = {each: each.stat().st_ino for each in path.rglob("*")}
    assert main(["compact", str(path), "--dry-run"]) == 0
    assert main(["compact", str(path)]) == 77
    assert main(["skip", str(path), "--index", "99", "--term", "1", "--checksum", "00000000"]) == 77
    assert {each: each.stat().st_ino for each in path.rglob("*")} == before


def test_directory_in_use_and_missing_directories_are_refused(builder: Builder, tmp_path: Path) -> None:
    fill(builder)
    assert main(["compact", str(builder.path)]) == 69
    builder.crash()
    assert main(["compact", str(tmp_path / "nowhere")]) == 66
    assert main(["compact", str(tmp_path)]) == 66


@pytest.mark.system
def test_empty_log_has_nothing_to_fold(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    path = builder.stop()
    assert main(["compact", str(path)]) == 0
    assert "nothing to compact" in capsys.readouterr().out


def can_start(path: Path) -> bool:
    try:
        DataDirectory(path, "n1", "c").close()
    except FatalError:
        return False
    return True


@pytest.mark.system
@pytest.mark.parametrize("has_commits", [True, False])
def test_into_moves_the_whole_node(builder: Builder, tmp_path: Path, has_commits: bool) -> None:
    if has_commits:
        fill(builder)
    builder.write("SET unsure x", commit=False)
    old = builder.stop()
    new = tmp_path / "other disk" / "node"
    (old / "address").write_text("10.0.0.1:6380")
    (old / "last-backup").touch()
    os.utime(old / "last-backup", (1_000, 1_000))

    def facts(path: Path) -> object:
        with OfflineNode(path) as node:
            log = node.identity, node.journal.hard, [*node.entries(node.committed + 1)]
        return log, state(path), (path / "address").read_text(), (path / "last-backup").stat().st_mtime

    expected = facts(old)
    assert main(["compact", str(old), "--into", str(new), "--dry-run"]) == 0
    assert not new.exists()
    assert main(["compact", str(old), "--into", str(old / "inner")]) == 64
    assert main(["compact", str(old), "--into", str(old.parent)]) != 0
    assert main(["compact", str(old), "--into", str(new)]) == 0
    assert facts(new) == expected
    assert (can_start(old), can_start(new)) == (False, True)
    assert main(["compact", str(old), "--into", str(tmp_path / "third")]) == 70


@pytest.mark.system
@pytest.mark.parametrize("at", ["journal", "copy", "retire", "arrive"])
def test_interrupted_move_never_leaves_two_nodes(builder: Builder, tmp_path: Path, at: str) -> None:
    fill(builder)
    old = builder.stop()
    expected = state(old)
    first = tmp_path / "first"

    def step(name: str) -> None:
        if name == at:
            raise Crash

    with OfflineNode(old) as node, pytest.raises(Crash):
        compact.compact_into(node, first, silent, step)
    assert (can_start(old), can_start(first)) == (at != "arrive", False)
    new = first if at == "arrive" else tmp_path / "second"
    assert main(["compact", str(old), "--into", str(new)]) == 0
    assert main(["compact", str(old), "--into", str(first)]) != 0
    assert {path for path in (old, first, new) if can_start(path)} == {new}
    assert state(new) == expected


@pytest.mark.system
@pytest.mark.parametrize("at", ["journal", "retire"])
def test_killed_move_can_be_run_again(builder: Builder, tmp_path: Path, at: str) -> None:
    fill(builder)
    old = builder.stop()
    expected = state(old)
    new = tmp_path / "new"

    def step(name: str) -> None:
        if name == at:
            raise Crash

    with OfflineNode(old) as node, pytest.raises(Crash):
        compact.compact_into(node, new, silent, step)
    (new / "notes").touch()
    assert main(["compact", str(old), "--into", str(new)]) != 0, "it deletes no file of the operator"
    (new / "notes").unlink()
    assert main(["compact", str(old), "--into", str(new)]) == 0
    assert (can_start(old), can_start(new)) == (False, True)
    assert state(new) == expected


@pytest.mark.parametrize(
    "image",
    [
        [],
        [(0, [b"k"], [(b"unknown", b"", [b"x"])], [])],
        [(0, [b"k"], [b"v"], [1, 5])],
        [(1, b"k", b"zset", b"skiplist", None), (2, [b"a", 1.0]), (2, [b"without a score"])],
    ],
)
@pytest.mark.system
def test_copy_that_cannot_be_loaded_replaces_nothing(
    builder: Builder, monkeypatch: pytest.MonkeyPatch, image: list[object]
) -> None:
    """Its checksums and its digest are right, because the encoder itself is wrong."""
    builder.write("SET k v")
    path = builder.stop()
    expected = state(path)
    with monkeypatch.context() as patch:
        patch.setattr(slot_codec, "encode_slot", lambda values, _: map(pack, image if values else []))
        assert main(["compact", str(path), "-q"]) != 0
    assert state(path) == expected


@pytest.mark.system
def test_copy_is_checked_without_a_second_state_in_memory(builder: Builder) -> None:
    builder.write(*([b"SET", b"{tag}%d" % number, b"v" * 5_000] for number in range(2_000)))
    builder.write([b"RPUSH", b"list", *[b"v" * 5_000] * 2_000], [b"SET", b"string", b"v" * 10_000_000])
    path = builder.stop()
    with OfflineNode(path) as node:
        try:
            compact.compact(
                node, lambda *_: None, lambda step: tracemalloc.start() if step == "verify" else None
            )
            assert 0 < tracemalloc.get_traced_memory()[1] < 8_000_000
        finally:
            tracemalloc.stop()


@pytest.mark.system
def test_sizes_agree_with_du_also_through_a_link(
    builder: Builder, capsys: pytest.CaptureFixture[str]
) -> None:
    def du() -> int:
        return int(subprocess.check_output(["du", "-s", "-B1", path]).split()[0])

    builder.journal.close()
    builder.journal = Journal(builder.path / "journal", write_ahead=True)
    builder.write("SET a 1")
    builder.write("SET b 2")
    path = builder.stop()
    assert main(["dump", str(path), "--format", "json"]) == 0
    before = du()
    assert json.loads(capsys.readouterr().out)["journal"]["bytes of the whole directory"] == before
    link = path.with_name("link")
    link.symlink_to(path)
    assert main(["compact", str(link), "--json"]) == 0
    facts = json.loads(capsys.readouterr().out)
    assert (facts["bytes_before"], facts["bytes_after"]) == (before, du())
    assert main(["compact", str(link)]) == 0
    assert capsys.readouterr().out == f"{link}: nothing to reclaim\n"


@pytest.mark.system
def test_a_compaction_that_frees_no_space_does_not_say_that_there_was_nothing_to_do(
    builder: Builder, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    builder.write("SET a 1")
    path = builder.stop()
    monkeypatch.setattr("ironkv.cli.offline.compact.disk_usage", lambda path: 500)
    assert main(["compact", str(path)]) == 0
    sizes, compacted = capsys.readouterr().out.splitlines()
    assert sizes == f"{path}: 500 B before, 500 B after"
    assert compacted.startswith("compacted up to entry 1")
