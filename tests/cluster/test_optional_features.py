"""Optional features of the system: a node and the tools work without each of them."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from ironkv.admin.local import processes
from ironkv.admin.local.processes import Process
from ironkv.cli.online import disk
from ironkv.features.memory import huge_pages
from ironkv.state.commands.admin import process_memory
from ironkv.testing import Cluster
from tests.cluster.limited_node import CONDA_FORGE, FULL_FLUSHES, MACOS
from tests.profiles import chosen

# Each case has one reason to write without the kernel's help, because the first would hide the others.
LACKING = {
    "conda-forge": CONDA_FORGE,
    "eventfd, huge pages": "os.eventfd,/sys/kernel/mm",
    "O_DIRECT, /proc": "direct-io,/proc",
    "asynchronous I/O": "asynchronous-io",
    "macOS": MACOS,
}


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("name", chosen([*LACKING], in_ci=["conda-forge", "asynchronous I/O", "macOS"]))
def test_node_writes_restarts_and_reads_back(tmp_path: Path, name: str) -> None:
    # The variable keeps the fork server out, which has imported IronKV with all features.
    cluster = Cluster(1, parent=tmp_path, environment={"PYTHONUTF8": "1"})
    (node,) = cluster.nodes
    node.command = (sys.executable, "-m", "tests.cluster.limited_node", LACKING[name])
    with cluster:
        with cluster.connect_to_leader() as client:
            assert client.call("SET", "large", "x" * 200_000) == "OK"
            assert client.call("SAVE") == "OK"
            assert client.call("EVAL", "return redis.call('INCR', KEYS[1])", 1, "counter") == 1
            for count in range(2, 21):
                assert client.call("INCR", "counter") == count
            info = str(client.call("INFO", "everything"))
        assert 1 << 20 < int(info.partition("allocator_allocated:")[2].partition("\\r")[0]) < 2 << 30
        cluster.kill_all()
        cluster.start()
        with cluster.connect_to_leader() as client:
            assert client.pipeline([("GET", "counter"), ("STRLEN", "large")]) == [b"20", 200_000]
        log = node.log_tail(1_000)
        assert "Traceback" not in log
        if name != "conda-forge":
            assert "a thread writes the journal" in log
        if name == "macOS":
            flushed = (cluster.directory / FULL_FLUSHES).read_text().split()
            for file, count in (("wal", 20), ("data.mdb", 2)):
                assert flushed.count(str((node.data_dir / "journal" / file).stat().st_ino)) >= count


@pytest.mark.smoke
@pytest.mark.parametrize(
    "take_away",
    [
        lambda patch: patch.delattr(os, "pidfd_open", raising=False),
        lambda patch: patch.delattr(signal, "pidfd_send_signal", raising=False),
        lambda patch: patch.setattr(processes, "IS_LINUX", False),
    ],
    ids=["pidfd_open", "pidfd_send_signal", "proc"],
)
def test_tools_end_a_process(
    monkeypatch: pytest.MonkeyPatch, take_away: Callable[[pytest.MonkeyPatch], None]
) -> None:
    take_away(monkeypatch)
    with subprocess.Popen(["sleep", "20"]) as child:
        process = Process.seen(child.pid)
        assert process is not None
        assert process.send(signal.SIGKILL)
        assert process.wait_gone(10)


def test_doctor_measures_a_disk_without_fdatasync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.setattr(disk, "FLUSHES", 3)
    assert disk.measure(tmp_path).median > 0


def test_memory_stays_in_small_pages_without_proc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(huge_pages, "Path", lambda name: tmp_path / "missing")
    huge_pages.move_to_huge_pages()


def test_memory_on_macos_is_the_current_footprint(monkeypatch: pytest.MonkeyPatch) -> None:
    """The peak never falls, so a node that had once reached `maxmemory` would evict all its keys."""

    def report(pid: int, flavor: int, usage: list[int]) -> int:
        usage[9] = 12_345
        return 0

    monkeypatch.setattr(process_memory, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(process_memory, "_libc", lambda: SimpleNamespace(proc_pid_rusage=report))
    assert process_memory._resident_without_proc() == 12_345
