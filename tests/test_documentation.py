"""References in docs/internals/testing.md: the tests and scenarios that it names must exist."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
TESTING = (ROOT / "docs" / "internals" / "testing.md").read_text()


def test_every_trap_has_a_row() -> None:
    assert re.findall(r"^\| T(\d+) \|", TESTING, re.MULTILINE) == [str(number) for number in range(1, 35)]


def test_named_tests_exist() -> None:
    named = set(re.findall(r"`(tests/[\w/]+\.py)(?:::(\w+))?`", TESTING))
    assert len(named) > 30
    for file, test in named:
        assert (ROOT / file).is_file(), file
        if test:
            assert re.search(
                rf"^def {test}\(|^async def {test}\(", (ROOT / file).read_text(), re.MULTILINE
            ), test


def test_named_scenarios_exist() -> None:
    for story in set(re.findall(r"`(\w+\.txt)`", TESTING)):
        assert (ROOT / "tests" / "scenarios" / "raft" / story).is_file(), story
