"""Tools on a volume as a container sees it: a mount point with `lost+found` and a read-only parent."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline import create
from ironkv.testing import Server
from tests.cli.conftest import Builder, fill
from tests.programs import MOUNT
from tests.support.small_disk import small_disk


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path / "root", 64) as root, small_disk(root / "data", 256 << 10) as data:
        subprocess.run([MOUNT.require(), "-o", "remount,ro", str(root)], check=True)
        (data / "lost+found").mkdir()
        yield data


@pytest.mark.system
@pytest.mark.parametrize("tool", ["restore", "recover", "import"])
def test_tools_work_on_a_mount_point(tool: str, builder: Builder, volume: Path, tmp_path: Path) -> None:
    fill(builder)
    old = str(builder.stop())
    file = str(tmp_path / "file")
    source = [file, "--into", f"n1={volume}"]
    if tool == "restore":
        with Server(parent=tmp_path) as node:
            assert main(["backup", file, "--port", str(node.port)]) == 0
    elif tool == "import":
        assert main(["export", old, file]) == 0
    else:
        source = [old, "--into", str(volume), "--yes"]
    (volume / create.SCRATCH / "files" / "snapshots").mkdir(parents=True)  # of a run that was killed
    assert main([tool, *source, "--cluster", "new"]) == 0
    assert {each.name for each in volume.iterdir()} <= {*create.PARTS, "LOCK", "lost+found"}
    for other in ("compact", "verify", "dump", "skip"):
        assert main([other, str(volume)]) == 0
    assert main([tool, *source, "--cluster", "new"]) == 1


def test_two_tools_do_not_share_temporary_files(tmp_path: Path) -> None:
    nodes = {"a": tmp_path / "a"}
    with create.scratch_in(nodes) as scratch:
        with pytest.raises(FileExistsError, match="another process"), create.scratch_in(nodes):
            pass
        assert scratch.exists()
