"""`ironkv verify`: it reports damage, and directories whose contents differ."""

import json
from pathlib import Path
from unittest.mock import create_autospec

import lmdb
import pytest

from ironkv.cli.__main__ import main
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.storage import codec
from ironkv.storage.snapshots.store import SnapshotStore
from tests.cli.conftest import Builder, fill
from tests.support.offline_tools import damage

pytestmark = pytest.mark.system


@pytest.mark.smoke
def test_undamaged_directory_passes(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    fill(builder)
    path = builder.stop()
    assert main(["verify", str(path), "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    (found,) = document["directories"]
    assert document["ok"]
    assert (found["problems"], found["checked_snapshots"], found["node"]) == ([], 1, "n1")
    assert len(found["digest"]) == 32


def test_empty_directory_passes(builder: Builder) -> None:
    assert main(["verify", str(builder.stop())]) == 0


@pytest.mark.parametrize(
    ("part", "table", "place", "says"),
    [
        ("journal", b"entries", 2, "journal entry"),
        ("journal", b"node", -2, "term and vote"),
        ("journal", b"node", 0, "first entry"),
        ("snapshots", b"images", 3, "of snapshot"),
        ("snapshots", b"manifests", 0, "manifest"),
    ],
)
def test_every_kind_of_damage_is_reported(
    builder: Builder, part: str, table: bytes, place: int, says: str, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(builder)
    path = builder.stop()
    damage(path / part, table, place, 12)
    assert main(["verify", str(path)]) == 1
    shown = " ".join(capsys.readouterr().out.split())
    assert "DAMAGED" in shown
    assert says in shown


def test_missing_entry_is_reported(builder: Builder, capsys: pytest.CaptureFixture[str]) -> None:
    fill(builder)
    path = builder.stop()
    with lmdb.open(str(path / "journal"), map_size=64 << 20, max_dbs=2) as env:
        db = env.open_db(b"entries")
        with env.begin(write=True, db=db) as txn:
            keys = [key for key, _ in txn.cursor()]
            txn.delete(keys[2])
    assert main(["verify", str(path)]) == 1
    assert f"{len(keys) - 1} entries" in " ".join(capsys.readouterr().out.split())
    assert codec.index_of(keys[2])


def test_directory_with_a_different_entry_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    members = ("n1", "n2", "n3")
    builders = [Builder(tmp_path / name, name, members) for name in members]
    for builder in builders:
        fill(builder)
    builders[1].write("SET more x")
    paths = [str(builder.stop()) for builder in builders]
    assert main(["verify", *paths]) == 0
    assert "the directories agree" in capsys.readouterr().out
    stray = Builder(tmp_path / "stray", "n4", members)
    fill(stray)
    stray.write("SET another x")
    stray.write("SET yet another")
    builders[1] = Builder(tmp_path / "n5", "n5", members)
    fill(builders[1])
    builders[1].write("SET different x")
    assert main(["verify", str(stray.stop()), str(builders[1].stop())]) == 1
    assert "entry 36 differs" in " ".join(capsys.readouterr().out.split())


def test_states_are_compared_with_one_load_of_each_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The third directory differs only in an entry that no journal has any more."""
    paths = []
    for name, value, further in (("n1", "same", 1), ("n2", "same", 2), ("n3", "other", 0)):
        builder = Builder(tmp_path / name, name, ("n1", "n2", "n3"))
        builder.write(f"SET early {value}")
        fill(builder)
        for _ in range(further):
            builder.write("INCR late")
        paths.append(str(builder.stop()))
    load = create_autospec(SnapshotStore.load, side_effect=SnapshotStore.load)
    monkeypatch.setattr(SnapshotStore, "load", load)
    assert main(["verify", *paths, "--json"]) == 1
    differences = json.loads(capsys.readouterr().out)["disagreements"]
    assert ["n3: their data at entry" in each for each in differences] == [True, True]
    assert load.call_count == 3


def test_compacted_directories_agree_if_only_an_empty_entry_is_between_them(tmp_path: Path) -> None:
    paths = []
    for name in ("n1", "n2"):
        builder = Builder(tmp_path / name, name, ("n1", "n2"))
        builder.write("SET a 1")
        if name == "n2":  # it took over when n1 stopped
            empty = Entry(2, 2, EntryKind.NOOP, b"")
            builder.journal.write(Persist(WriteId(1, 2, 2), 2, name, 2, (empty,)))
            builder.machine.apply(empty)
        paths.append(str(builder.stop()))
        assert main(["compact", paths[-1]]) == 0
    assert main(["verify", *paths]) == 0


def test_directory_that_is_far_behind_neither_agrees_nor_hides_a_difference(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    paths = []
    for name in ("n1", "n2", "n3"):
        builder = Builder(tmp_path / name, name, ("n1", "n2", "n3"))
        builder.write(f"SET early {name}")
        if name != "n1":
            fill(builder)
        paths.append(str(builder.stop()))
    assert main(["verify", *paths[:2]]) == 1
    shown = capsys.readouterr().out
    assert f"not compared: {paths[0]} " in shown
    assert "directories agree" not in shown
    assert main(["verify", *paths, "--json"]) == 1
    document = json.loads(capsys.readouterr().out)
    assert document["not_compared"] == paths[:1]
    assert len(document["disagreements"]) == 1
