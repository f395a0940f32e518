"""The project's words: CONTRIBUTING.md, section "Language"."""

from __future__ import annotations

import io
import re
import tokenize
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
RETIRED = re.compile(
    r"_(MOST|LEAST)\b|\b(reborn|stranded|loyalty|parcels?|patience|doom_ms|vain|riding|whereabouts|mail|pulse"
    r"|wish|alike|relay(s|ed|ing)?)\b"
)
"""Words that another one replaced: one word for one thing."""
CODE = sorted(path for part in ("ironkv", "bench") for path in (ROOT / part).rglob("*.py"))
TEXTS = sorted([*(ROOT / "docs").rglob("*.md"), *ROOT.glob("*.md")])
QUOTED = {
    "CONTRIBUTING.md",  # shows examples of both
    "commands.md",  # quotes Redis
}


def words_of(path: Path) -> Iterator[tuple[int, str]]:
    """Yield the comments, docstrings and identifiers of a file, or the lines of a text."""
    if path.suffix == ".md":
        yield from enumerate(path.read_text().splitlines(), 1)
        return
    for token in tokenize.generate_tokens(io.StringIO(path.read_text()).readline):
        is_docstring = token.type == tokenize.STRING and token.string.startswith('"""')
        if is_docstring or token.type in (tokenize.COMMENT, tokenize.NAME):
            yield token.start[0], token.string


def test_words() -> None:
    found = [
        f"{path.relative_to(ROOT)}:{line}: {match[0]}"
        for path in (*CODE, *TEXTS)
        if path.name not in QUOTED and RETIRED.search(path.read_text())
        for line, text in words_of(path)  # slow, and most files have none of the words
        if (match := RETIRED.search(text)) is not None
    ]
    assert not found, "see CONTRIBUTING.md, section Language"
