"""Damaged LMDB files: the integrity check reports a FatalError where LMDB itself would end the process."""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.offline.salvage import open_node
from ironkv.errors import FatalError
from ironkv.state.keyspace import slot_codec
from ironkv.storage.directory import DataDirectory
from ironkv.storage.integrity_check import check_unlocked
from ironkv.storage.lmdb_env import open_env
from ironkv.testing import free_ports, surroundings
from tests.cli.conftest import Builder, fill
from tests.programs import MERGERFS, MOUNT
from tests.support.child_python import run_first_in_children
from tests.support.small_disk import small_disk

PAGE = 4096


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Path:
    builder = Builder(tmp_path_factory.mktemp("whole") / "data")
    fill(builder, 200)
    return builder.stop()


def digest(path: Path) -> bytes:
    with OfflineNode(path) as node:
        return slot_codec.digest_of_keyspace(node.state().keyspace)


def damaged(whole: Path, path: Path, part: str, damage: Callable[[bytes], bytes]) -> Path:
    shutil.copytree(whole, path)
    file = path / part / "data.mdb"
    file.write_bytes(damage(file.read_bytes()))
    return path


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("part", ["journal", "snapshots"])
def test_a_truncated_file_or_an_empty_page_is_noticed_or_harmless(
    whole: Path, tmp_path: Path, part: str
) -> None:
    expected = digest(whole)
    path = shutil.copytree(whole, tmp_path / "data")
    file = path / part / "data.mdb"
    data = file.read_bytes()
    found = set()
    pages = len(data) // PAGE
    for page in (*range(6), *range(6, pages, 1 + pages // 12)):
        at = page * PAGE
        for cut in (True, False):
            file.write_bytes(data[:at] if cut else data[:at] + bytes(PAGE) + data[at + PAGE :])
            try:
                assert digest(path) == expected
            except FatalError:
                found.add((page, cut))
    assert {(page, True) for page in range(4)} <= found
    assert len([page for page, cut in found if not cut]) > 2


def test_a_damaged_newest_meta_page_is_noticed(whole: Path, tmp_path: Path) -> None:
    """LMDB would use the older meta page and silently lose a transaction."""
    numbers = [
        int.from_bytes((whole / "journal/data.mdb").read_bytes()[at : at + 8], "little") for at in META
    ]
    newest = META[numbers[1] > numbers[0]]

    def older(data: bytes) -> bytes:
        return data[:newest] + bytes(8) + data[newest + 8 :]

    with pytest.raises(FatalError, match="contradict each other"):
        OfflineNode(damaged(whole, tmp_path / "a", "journal", older))


META = (16 + 128, PAGE + 16 + 128)
"""Offsets of the numbers of the newest two transactions."""


@pytest.mark.system
def test_a_node_reports_a_damaged_file_and_does_not_change_it(whole: Path, tmp_path: Path) -> None:
    path = damaged(whole, tmp_path / "data", "snapshots", lambda data: data[: 3 * PAGE])
    words = ["--node-id", "n1", "--data-dir", str(path), "--port", str(free_ports(1)[0])]
    done = subprocess.run(
        [sys.executable, "-m", "ironkv", *words],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        env=surroundings() | {"IRONKV_CLUSTER_NAME": "c", "IRONKV_HTTP_ENABLED": "false"},
    )
    assert done.returncode == 70, done.stderr
    assert "data.mdb is damaged: it is truncated" in done.stderr
    assert (path / "snapshots" / "data.mdb").stat().st_size == 3 * PAGE


def test_a_directory_in_use_is_not_checked(whole: Path, tmp_path: Path) -> None:
    path = damaged(whole, tmp_path / "data", "journal", lambda data: data[:PAGE])
    holder = DataDirectory(path, "n1", "c")
    check_unlocked(path)
    holder.close()
    with pytest.raises(FatalError):
        check_unlocked(path)
    check_unlocked(tmp_path / "none")


def test_an_environment_opens_if_only_its_lock_file_exists(tmp_path: Path) -> None:
    path = tmp_path / "journal"
    open_env(path, 1 << 20, (b"entries",), readonly=False).close()
    os.remove(path / "data.mdb")
    environment = open_env(path, 1 << 20, (b"entries",), readonly=False)
    environment.open_db(b"entries", create=False)
    environment.close()


@pytest.mark.system
def test_the_check_reports_its_progress(whole: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.storage.integrity_check.STEP_BYTES", 100)
    checked: dict[Path, int] = {}
    check_unlocked(whole, checked.__setitem__)
    assert len(checked) == 2
    assert all(100 < size < file.stat().st_size for file, size in checked.items())


@pytest.mark.parametrize("has_shared_memory", [True, False])
def test_the_lock_file_is_in_memory_if_possible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_shared_memory: bool
) -> None:
    memory = tmp_path / "memory"
    if has_shared_memory:
        memory.mkdir()
    monkeypatch.setattr("ironkv.storage.lmdb_env.SHARED_MEMORY", str(memory))
    path = tmp_path / "journal"
    with open_env(path, 1 << 20, (b"entries",), readonly=False) as environment:
        assert environment.flags()["lock"]
        assert any((path / "lock.mdb").read_bytes()) != has_shared_memory
        assert not [*memory.glob("*")]
        assert not any(file.is_symlink() for file in path.iterdir())


@pytest.mark.system
def test_the_lock_file_stays_on_disk_if_shared_memory_follows_no_links(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with small_disk(tmp_path / "memory", 64) as memory:
        subprocess.run([MOUNT.require(), "-o", "remount,nosymfollow", memory], check=True)
        monkeypatch.setattr("ironkv.storage.lmdb_env.SHARED_MEMORY", str(memory))
        with open_env(tmp_path / "journal", 1 << 20, (b"entries",), readonly=False):
            assert any((tmp_path / "journal" / "lock.mdb").read_bytes())


def test_a_file_that_cannot_be_opened_is_named_and_is_no_fatal_error(tmp_path: Path) -> None:
    """Root may write to any file, so a directory stands in for a file without write permission."""
    (tmp_path / "data.mdb").mkdir()
    with pytest.raises(OSError, match=f"^{tmp_path}/data.mdb cannot be opened: Is a directory$"):
        open_env(tmp_path, 1 << 20, (b"entries",), readonly=False)


AT_OPEN = "import lmdb, os\ndef fail(*_, **__): {}\nlmdb.open = fail"


@pytest.mark.system
@pytest.mark.parametrize(
    ("code", "reason"),
    [
        (AT_OPEN.format("os.kill(os.getpid(), 9)"), "killed by signal 9"),
        (AT_OPEN.format("raise MemoryError"), "MemoryError"),
        (AT_OPEN.format("raise lmdb.Error('Too many open files')"), "Too many open files"),
        ("import sys; sys.modules['lmdb'] = None", "ModuleNotFoundError"),
        ("import os, resource as r; r.setrlimit(r.RLIMIT_CORE, (0, 0)); os.abort()", "killed by signal 6"),
        ("import os; os._exit(0)", "exited with status 0"),
    ],
    ids=["killed", "no memory", "no files", "no library", "crash at the start", "exit at the start"],
)
def test_a_check_that_fails_is_no_sign_of_damage(
    whole: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: str, reason: str
) -> None:
    run_first_in_children(code, monkeypatch, tmp_path)
    for accept_loss in (False, True):
        with pytest.raises(OSError, match=f"could not be checked: .*{reason}"):
            open_node(whole, accept_loss=accept_loss)


@pytest.mark.system
@pytest.mark.nightly
def test_a_file_system_without_mmap_is_named(whole: Path, tmp_path: Path) -> None:
    shutil.copytree(whole, tmp_path / "branch" / "data")
    mount = tmp_path / "mount"
    mount.mkdir()
    words = [MERGERFS.require(), "-o", "cache.files=off,minfreespace=0", str(tmp_path / "branch"), str(mount)]
    if subprocess.run(words, capture_output=True, check=False).returncode:
        pytest.skip("NOT TESTED: a file system without mmap. This needs the right to mount with FUSE")
    try:
        with pytest.raises(OSError, match="does not support mmap"):
            check_unlocked(mount / "data")
        with pytest.raises(OSError, match="does not support mmap"):
            open_env(mount / "new", 1 << 20, (b"entries",), readonly=False)
    finally:
        subprocess.run(["umount", "-l", str(mount)], check=True)
