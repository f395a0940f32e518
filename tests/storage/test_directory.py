"""Data directory: it belongs to one process, one node and one cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.errors import FatalError
from ironkv.raft.configuration import Address, Configuration
from ironkv.storage.directory import DataDirectory

HOLD = """
import sys
from pathlib import Path
from ironkv.storage.directory import DataDirectory
held = DataDirectory(Path(sys.argv[1]), "node1", "c")
print("held", flush=True)
sys.stdin.read()
"""


def test_a_directory_opens_again_for_the_same_node(tmp_path: Path) -> None:
    for _ in range(3):
        DataDirectory(tmp_path / "a" / "b", "node1", "c").close()


def test_a_directory_of_another_node_or_cluster_is_rejected(tmp_path: Path) -> None:
    DataDirectory(tmp_path, "node1", "c").close()
    with pytest.raises(FatalError, match="belongs to node 'node1', but the settings name node 'node2'"):
        DataDirectory(tmp_path, "node2", "c")
    with pytest.raises(FatalError, match="belongs to cluster 'c', but the settings name cluster 'd'"):
        DataDirectory(tmp_path, "node1", "d")
    DataDirectory(tmp_path, "node1", "c").close()


@pytest.mark.system
def test_only_one_process_can_open_a_directory(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, str(tmp_path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"held\n"
        with pytest.raises(FatalError, match="in use by another process"):
            DataDirectory(tmp_path, "node1", "c")
        holder.kill()
        holder.wait()
        DataDirectory(tmp_path, "node1", "c").close()


def test_a_process_cannot_open_a_directory_twice(tmp_path: Path) -> None:
    first = DataDirectory(tmp_path, "node1", "c")
    with pytest.raises(FatalError, match="in use"):
        DataDirectory(tmp_path, "node1", "c")
    first.close()


@pytest.mark.system
def test_a_directory_that_all_users_can_read_logs_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    data = tmp_path / "it's data"
    held = tmp_path / "it's data" / "journal" / "data.mdb"
    DataDirectory(data, "node1", "c").close()
    held.parent.mkdir()
    held.touch()
    for directory, file, warned in ((0o755, 0o644, True), (0o700, 0o644, False), (0o755, 0o600, False)):
        caplog.clear()
        data.chmod(directory)
        held.chmod(file)
        DataDirectory(data, "node1", "c").close()
        assert ("can be read by every user" in caplog.text) == warned
        if warned:
            command = caplog.text.split("`")[1]
            subprocess.run(command, shell=True, check=True)
            assert (data.stat().st_mode & 0o777, held.stat().st_mode & 0o777) == (0o700, 0o600)


@pytest.mark.parametrize("content", [b"", b"{", b"[]", b"7", b"null", b'"node1"', b"\xff\xfe", b"{}"])
def test_a_malformed_identity_is_rejected(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "identity").write_bytes(content)
    with pytest.raises(FatalError):
        DataDirectory(tmp_path, "node1", "c")
    assert (tmp_path / "identity").read_bytes() == content, "evidence is kept"


def test_a_journal_without_an_identity_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "journal").mkdir()
    with pytest.raises(FatalError, match="no identity"):
        DataDirectory(tmp_path, "node1", "c")


def test_a_directory_that_cannot_be_created(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(FatalError, match="file"):
        DataDirectory(tmp_path / "file" / "data", "node1", "c")


def test_a_directory_keeps_its_first_configuration(tmp_path: Path) -> None:
    first = Configuration(frozenset({"n1", "n2"}), addresses=(("n2", Address("h", 1, 2)),))
    DataDirectory(tmp_path, "n3", "c", first).close()
    again = DataDirectory(tmp_path, "n3", "c", Configuration(frozenset({"n3"})))
    assert again.first == first
    again.close()
