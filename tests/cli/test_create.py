"""Data directories for a new cluster: an incomplete one is refused by nodes and tools."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb
import pytest

from ironkv.cli.offline import create
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.storage.directory import DataDirectory
from tests.cli.conftest import Builder, fill

STEPS = ("_write_parts", "verify_parts", "write_identity")


class Crash(BaseException):
    pass


def build(machine: Any, nodes: dict[str, Path]) -> None:
    create.build(machine, 3, nodes, "c2", lambda doing, done: None, create.founders(nodes))


def failing(step: str, number: int, error: BaseException, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the step fail when it runs for the `number`th time."""
    real: Callable[..., object] = getattr(create, step)
    times = 0

    def instead(*arguments: Any) -> object:
        nonlocal times
        times += 1
        if times == number:
            raise error
        return real(*arguments)

    monkeypatch.setattr(create, step, instead)


@pytest.mark.system
@pytest.mark.parametrize("step", STEPS)
def test_directory_after_a_crash_is_complete_or_refused(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    fill(builder)
    builder.stop()
    nodes = {"a": tmp_path / "a", "b": tmp_path / "b"}
    failing(step, 2, Crash(), monkeypatch)
    with pytest.raises(Crash):
        build(builder.machine, nodes)
    whole = 0
    for name, path in nodes.items():
        if (path / "identity").exists():
            with OfflineNode(path) as node:
                assert node.state().applied == builder.machine.applied
            whole += 1
        else:
            with pytest.raises(FatalError, match="no identity"):
                OfflineNode(path)
            with pytest.raises(FatalError, match="no identity file: the directory was not fully created"):
                DataDirectory(path, name, "c2")
    assert whole == (step == "write_identity")


@pytest.mark.parametrize("step", STEPS)
def test_failed_creation_leaves_no_files(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    fill(builder)
    builder.stop()
    nodes = {"a": tmp_path / "new" / "a", "b": tmp_path / "new" / "b"}
    failing(step, 2, OSError(28, "No space left on device"), monkeypatch)
    with pytest.raises(OSError, match="No space"):
        build(builder.machine, nodes)
    assert list((tmp_path / "new").iterdir()) == []


def test_failed_creation_keeps_the_files_of_redis(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    builder.stop()
    dump = tmp_path / "redis" / "dump.rdb"
    dump.parent.mkdir()
    dump.touch()
    nodes = {"a": dump.parent}
    failing("write_identity", 1, OSError(28, "No space left on device"), monkeypatch)
    with pytest.raises(OSError, match="No space"):
        create.build(builder.machine, 3, nodes, "c2", lambda doing, done: None, create.founders(nodes), dump)
    assert list(dump.parent.iterdir()) == [dump]


def test_written_snapshots_are_verified(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(builder)
    builder.stop()
    real = create._write_parts

    def carelessly(path: Path, *others: Any) -> None:
        real(path, *others)
        environment = lmdb.open(str(path / "snapshots"), max_dbs=2)
        with environment.begin(write=True, db=environment.open_db(b"images")) as txn:
            cursor = txn.cursor()
            assert cursor.first()
            cursor.delete()
        environment.close()

    monkeypatch.setattr(create, "_write_parts", carelessly)
    with pytest.raises(FatalError, match="is incomplete"):
        build(builder.machine, {"a": tmp_path / "new"})
    assert not (tmp_path / "new").exists()
