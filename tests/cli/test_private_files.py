"""File permissions: only the owner can read files with values or password hashes, whatever the umask is."""

import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Server, wait_for


@pytest.fixture(autouse=True)
def _open_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def tool(name: str, *arguments: object) -> None:
    subprocess.run([sys.executable, "-m", "ironkv.cli", name, *map(str, arguments)], check=True)


def readable(path: Path) -> list[str]:
    """Return the paths that other users may read, enter or write, `path` itself included."""
    found = [path, *path.rglob("*")]
    assert len(found) > 1 or path.is_file()
    return [str(each) for each in found if stat.S_IMODE(each.stat().st_mode) & 0o077]


@pytest.mark.system
@pytest.mark.slow
def test_data_directories_and_files_of_the_tools_are_private(tmp_path: Path) -> None:
    backup = tmp_path / "monday.backup"
    exported = tmp_path / "dump.rdb"
    with Server(parent=tmp_path) as node:
        with node.connect() as client:
            client.call("SET", "secret", "value")
            client.call("CONFIG", "SET", "timeout", 77)
            assert client.call("CONFIG", "REWRITE") == "OK"
            client.call("SAVE")
        wait_for(lambda: (node.data_dir / "snapshots" / "data.mdb").exists(), "a snapshot", 10)
        tool("backup", backup, "--port", node.port)
        assert readable(node.data_dir) == []
        assert readable(node.settings.config) == []
        node.stop()
        tool("export", node.data_dir, exported)
        tool("compact", node.data_dir)
        tool("recover", node.data_dir, "--into", tmp_path / "recovered", "--cluster", "other", "--yes")
        tool("restore", backup, "--into", f"a={tmp_path / 'restored'}", "--cluster", "another")
        for made in (backup, exported, node.data_dir, tmp_path / "recovered", tmp_path / "restored"):
            assert readable(made) == []
