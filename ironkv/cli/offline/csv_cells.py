"""CSV output that a spreadsheet shows as text, whatever clients have written into the keys and values."""

import csv
import re
import sys
from collections.abc import Iterable
from typing import Final

from ironkv.resp.quoting import quoted

_NUMBER: Final = re.compile(r"[+-]?(?:(?:\d+\.?\d*|\.\d+)(?:[eE][+-]?\d+)?|inf)", re.ASCII)
_FORMULA: Final = re.compile(r" *[=+\-@＝＋－＠]")
_BEFORE_FORMULA: Final = re.compile(rf";(?={_FORMULA.pattern})")
"""Where the decimal mark is a comma, a spreadsheet begins a new cell after a semicolon."""


def write_rows(rows: Iterable[Iterable[object]]) -> None:
    """Write rows to stdout. A text in them must be either plain, or quoted as in redis-cli."""
    csv.writer(sys.stdout).writerows(
        [_as_text(cell) if isinstance(cell, str) else cell for cell in row] for row in rows
    )


def _as_text(cell: str) -> str:
    """Quote a cell such as `=1+1` as redis-cli does, which loses no byte. A number such as `-5` stays."""
    is_formula = _FORMULA.match(cell) and not _NUMBER.fullmatch(cell)
    if (is_formula or _BEFORE_FORMULA.search(cell)) and not cell.startswith('"'):
        cell = quoted(cell.encode())
    return _BEFORE_FORMULA.sub(r"\\x3b", cell)
