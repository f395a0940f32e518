"""The offline tools start their child processes without a fork, so they may have threads at that time."""

import subprocess
import sys
import threading
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from tests.cli.conftest import Builder, fill
from tests.programs import MOUNT, UNSHARE
from tests.support.child_python import run_first_in_children

pytestmark = pytest.mark.system


@pytest.mark.parametrize("tool", ["verify", "skip"])
def test_a_tool_runs_while_there_is_another_thread(builder: Builder, tool: str) -> None:
    """Python warns about a fork in a process with threads, and a warning fails a test."""
    fill(builder)
    done = threading.Event()
    thread = threading.Thread(target=done.wait)
    thread.start()
    try:
        assert main([tool, str(builder.stop())]) == 0
    finally:
        done.set()
        thread.join()


def test_a_child_imports_nothing_from_the_working_directory(builder: Builder, tmp_path: Path) -> None:
    fill(builder)
    (tmp_path / "lmdb.py").write_text("raise ImportError")
    command = [sys.executable, "-P", "-m", "ironkv.cli", "skip", str(builder.stop())]
    subprocess.run(command, cwd=tmp_path, check=True)


def test_a_child_may_print_at_its_start(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(builder)
    run_first_in_children("import os; os.write(1, b'hello'); os.write(2, b'warning')", monkeypatch, tmp_path)
    assert main(["skip", str(builder.stop())]) == 0


def test_a_child_ignores_ctrl_c_if_its_parent_does(
    builder: Builder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A shell script ignores SIGINT for `ironkv skip DIR &`. The child's death would blame an entry."""
    fill(builder)
    code = """
import signal, sys
signal.signal(signal.SIGINT, signal.SIG_IGN)
sys.addaudithook(lambda event, _: event == "mmap.__new__" and signal.raise_signal(signal.SIGINT))
"""
    run_first_in_children(code, monkeypatch, tmp_path)
    assert main(["skip", str(builder.stop())]) == 0


def test_skip_works_while_the_shared_memory_is_full(builder: Builder) -> None:
    fill(builder)
    alone = [UNSHARE.require(), "--map-root-user", "--mount", "sh", "-c"]
    shrink = f"{MOUNT.require()} -t tmpfs -o size=4k full /dev/shm && head -c 4096 /dev/zero >/dev/shm/file"
    if subprocess.call([*alone, shrink]):
        pytest.skip("NOT TESTED: this user may not create a mount namespace")
    skip = [sys.executable, "-m", "ironkv.cli", "skip", str(builder.stop())]
    subprocess.run([*alone, f'{shrink} && exec "$@"', "sh", *skip], check=True)
