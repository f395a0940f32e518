"""A tool deletes or overwrites only what it has made, or what the operator has named."""

from dataclasses import replace
from pathlib import Path

import pytest

from ironkv.admin.client.shard_status import ONLY_SHARD
from ironkv.cli.failure import Refused
from ironkv.cli.files import Destination
from ironkv.cli.offline import create
from ironkv.modules.archive.cli.backup import _new_folder
from ironkv.raft.configuration import ALONE
from ironkv.state.machine.state_machine import StateMachine
from tests.cli.conftest import Builder

SHARDS = [replace(ONLY_SHARD, name="one")]


def put(file: Path, text: str) -> None:
    file.parent.mkdir(exist_ok=True)
    file.write_text(text)


def tree(path: Path) -> dict[str, str]:
    return {str(each.relative_to(path)): each.read_text() for each in path.rglob("*") if each.is_file()}


def test_overlapping_runs_do_not_share_a_file(tmp_path: Path) -> None:
    put(tmp_path / "b.new", "the operator's")
    with Destination(tmp_path / "b", force=True).open() as slow:
        slow.write(b"slow " * 10_000)
        with pytest.raises(KeyboardInterrupt), Destination(tmp_path / "b", force=True).open():
            raise KeyboardInterrupt
    assert tree(tmp_path) == {"b": "slow " * 10_000, "b.new": "the operator's"}


def test_overlapping_runs_do_not_share_a_folder(tmp_path: Path) -> None:
    for name in ("b", "b.old", "b.new"):
        put(tmp_path / name / "one.backup", name)
    before = tree(tmp_path)
    with _new_folder(tmp_path / "b", SHARDS, force=True) as slow:
        put(slow / "one.backup", "slow")
        with pytest.raises(KeyboardInterrupt), _new_folder(tmp_path / "b", SHARDS, force=True):
            raise KeyboardInterrupt
    assert tree(tmp_path) == {**before, "b/one.backup": "slow"}
    assert len([*tmp_path.iterdir()]) == 3


@pytest.mark.parametrize("force", [False, True])
def test_folder_with_other_backups_is_never_replaced(tmp_path: Path, force: bool) -> None:
    folder = tmp_path / "b"
    refused = pytest.raises(Refused, match=r"holds monday\.backup")
    with refused, _new_folder(folder, SHARDS, force=force) as new:
        put(new / "one.backup", "new")
        put(folder / "monday.backup", "written meanwhile")
    with refused, _new_folder(folder, SHARDS, force=force):
        pytest.fail("the refusal comes before the work")
    assert tree(tmp_path) == {"b/monday.backup": "written meanwhile"}


def test_old_folder_survives_a_failed_exchange(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put(tmp_path / "b" / "one.backup", "old")
    rename = Path.rename

    def rename_only_the_old(source: Path, target: Path) -> Path:
        if source.name != "b":
            raise KeyboardInterrupt
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", rename_only_the_old)
    with pytest.raises(KeyboardInterrupt), _new_folder(tmp_path / "b", SHARDS, force=True) as new:
        put(new / "one.backup", "new")
    assert [*tree(tmp_path).values()] == ["old"]


def test_directory_that_was_filled_meanwhile_is_kept(tmp_path: Path) -> None:
    def silent(doing: str, done: float | None) -> None:
        pass

    manifest = create.write_snapshot(tmp_path / "snapshot", StateMachine(), 1, silent)
    other = Builder(tmp_path / "node").stop()
    with pytest.raises(FileExistsError):
        create.lay_out({"n1": other}, "c", ALONE, tmp_path / "snapshot", manifest, silent)
    assert (other / "journal" / "data.mdb").exists()
