"""Cost of requests: their CPU time and memory must not grow, compared with the previous version."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

pytestmark = pytest.mark.nightly


def compare(out: Path, *options: str) -> subprocess.CompletedProcess[str]:
    # This runs in a process of its own: the nodes of a test check themselves, which costs time, too.
    command = [sys.executable, "-m", "bench", "regression", "--out", str(out), *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=1200)


def test_no_request_has_become_more_expensive(tmp_path: Path) -> None:
    done = compare(tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr


def test_a_planted_slowdown_fails_the_comparison(tmp_path: Path) -> None:
    # Compared with the previous version, a tree that has become faster could hide the slowdown.
    done = compare(tmp_path, "--against", "HEAD", "--plant", "25")
    assert "FAILED: leader's CPU time" in done.stdout, done.stdout + done.stderr
    assert done.returncode == 1
