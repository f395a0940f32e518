"""Cost of requests: their processor time, beside an earlier commit, and their memory must not grow."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.nightly
def test_no_request_has_become_more_expensive() -> None:
    # This runs in a process of its own: the nodes of a test check themselves, which costs time, too.
    command = [sys.executable, "-m", "bench.cost_check"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=1200)
    assert done.returncode == 0, done.stdout + done.stderr
