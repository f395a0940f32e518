"""The package's regular expressions work the same in all versions of Python that it supports."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest

from ironkv.errors import CommandError
from tests.state.commands.local import Local

pytestmark = pytest.mark.lint

PACKAGE = Path(__file__).resolve().parents[1] / "ironkv"
POSSESSIVE_GROUP = re.compile(r"(?:(?<!\\)\)|%[bs])(?:[*+?]|\{[\d,]+\})\+|\(\?>(?!\.\*\?)")
"""A possessive quantifier behind a group or an inserted pattern, or an atomic group other than `(?>.*?…)`.

That one form finds the leftmost match behind a star. The module `fnmatch` relies on it, too.
"""


def test_no_pattern_has_a_possessive_group() -> None:
    """Before Python 3.11.5, such a group keeps the text of an attempt that has failed.

    So `(?:ab?c)*+` matches `a` (https://github.com/python/cpython/issues/106052), and nodes with different
    versions would give different results. A possessive quantifier behind one character or class is sound.
    """
    found = [
        f"{path.relative_to(PACKAGE)}:{number}"
        for path in sorted(PACKAGE.rglob("*.py"))
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if ("+" in line or "(?>" in line) and POSSESSIVE_GROUP.search(line)
    ]
    assert not found


@pytest.mark.parametrize("pattern", ["(?:a|b)*+", "(ab)++", "(?:ab)?+", "(?:ab){2,}+", "%b*+", "(?>a|ab)c"])
def test_each_form_is_found(pattern: str) -> None:
    assert POSSESSIVE_GROUP.search(pattern)


@pytest.mark.speed
def test_long_number_with_a_wrong_end_is_refused_quickly() -> None:
    """A score may come from a stranger. A pattern that backtracks would need seconds for these."""
    local = Local()
    began_s = time.thread_time()
    for _ in range(10):
        assert isinstance(local.do(f"ZADD z {'1' * 5_000}x member"), CommandError)
    assert time.thread_time() - began_s < 0.2
