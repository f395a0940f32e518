"""A missing program skips its tests, and says how to install it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.programs import ALL, HIDDEN, ROOT, Requirement

CAMPAIGNS = ("tests/kubernetes/", "tests/applications/catalog.py")
"""Nightly campaigns that install their own programs."""


@pytest.mark.parametrize("requirement", ALL, ids=str)
def test_missing_program_skips_the_test(
    requirement: Requirement[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(HIDDEN, " ".join(requirement.executables))
    with pytest.raises(pytest.skip.Exception) as skip:
        requirement.require()
    assert requirement.how_to_install in str(skip.value)


def test_no_test_looks_for_a_program_itself() -> None:
    searching = [
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "tests").rglob("*.py")
        if path != Path(__file__) and "shutil.which" in path.read_text()
    ]
    assert [name for name in searching if not name.startswith(CAMPAIGNS)] == []


@pytest.mark.system
def test_chaos_run_without_iptables_ends_at_once() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.chaos"], cwd=ROOT, env={**os.environ, HIDDEN: "iptables"},
        capture_output=True, text=True, timeout=120, check=False,
    )  # fmt: skip
    assert (done.returncode, done.stdout.partition(":")[0]) == (77, "NOT RUN")
