"""The documents agree with the code: generated pages are current, and the files that are named exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tools.docs import reference

ROOT = Path(__file__).resolve().parents[1]
TESTING = (ROOT / "docs" / "internals" / "testing.md").read_text()


@pytest.mark.parametrize("page", reference.PAGES)
def test_generated_page_is_current(page: str) -> None:
    if (reference.REFERENCE / page).read_text() != reference.text_of(page):
        pytest.fail(f"docs/reference/{page} is out of date: run tools/reference")


def test_named_documents_and_tools_exist() -> None:
    """Messages and comments name pages, too, where the build of the site cannot check them."""
    files = [*ROOT.glob("*.md"), *(ROOT / "ironkv").rglob("*.py"), *(ROOT / "docs").rglob("*.md")]
    files += [path for part in ("config", "deploy") for path in (ROOT / part).rglob("*") if path.is_file()]
    missing = [
        f"{file.relative_to(ROOT)}: {name}"
        for file in files
        for name in re.findall(r"(?<![\w/])(docs/[\w/-]+\.md|tools/\w+(?=`))", file.read_text())
        if not (ROOT / name).exists()
    ]
    assert not missing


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
