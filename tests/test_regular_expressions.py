"""The package's regular expressions work the same in all versions of Python that it supports."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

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
