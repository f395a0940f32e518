"""Output of the subcommands: tables and progress bars for people, JSON for programs."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from rich.console import Console, RenderableType
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table
from rich.text import Text

from ironkv.diagnosis.units import size as size
from ironkv.resp.quoting import quoted as quoted

out: Final = Console(highlight=False)
_errors: Final = Console(stderr=True, highlight=False)
Report = Callable[[str, float], None]
"""Receiver of progress: what is being done, and the completed share from 0 to 1."""


def line(text: str) -> None:
    """Print a line of plain text, without rich's markup."""
    out.print(text, markup=False, soft_wrap=True)


def styled(marked: str, plain: str, style: str) -> Text:
    """Return `marked` in `style`, followed by `plain` as literal text: names may contain rich's markup."""
    return Text.assemble((marked, style), plain)


def must_exist(path: Path) -> Path:
    """Return `path`. Raises FileNotFoundError if it does not exist."""
    if not path.exists():
        raise FileNotFoundError(f"{path}: no such file or directory")
    return path


@contextmanager
def progress(quiet: bool) -> Iterator[Report]:
    """Show a progress bar on stderr, if stderr is a terminal."""
    if quiet or not _errors.is_terminal:
        yield lambda doing, done: None
        return
    columns = TextColumn("{task.description}"), BarColumn(), TextColumn("{task.percentage:.0f} %")
    with Progress(*columns, TimeRemainingColumn(), console=_errors, transient=True) as bars:
        tasks: dict[str, Any] = {}

        def report(doing: str, done: float) -> None:
            if doing not in tasks:
                tasks[doing] = bars.add_task(doing, total=1.0)
            bars.update(tasks[doing], completed=done)

        yield report


def report(shown: RenderableType) -> None:
    """Print a table or a text. Lines are not wrapped if stdout is not a terminal."""
    whole = out if out.is_terminal else Console(highlight=False, width=1000, file=out.file)
    whole.print(shown)
    out.file.flush()


def as_json(document: object) -> None:
    """Print one JSON document on stdout. Bytes are quoted as in redis-cli."""
    print(json.dumps(document, indent=1, default=_plain), flush=True)


def _plain(value: object) -> object:
    return shown(value) if isinstance(value, bytes) else str(value)


def table(title: str, *columns: str) -> Table:
    """Return an empty table. Columns whose title begins with `>` are right-aligned."""
    made = Table(title=title, title_justify="left", title_style="bold", box=None, pad_edge=False)
    for column in columns:
        made.add_column(
            column.lstrip(">"), justify="right" if column.startswith(">") else "left", overflow="fold"
        )
    return made


def row(rows: Table, *cells: str) -> None:
    """Add a row of literal cells, without rich's markup."""
    rows.add_row(*map(Text, cells))


def shown(data: bytes, maximum: int = 0) -> str:
    """Return a name or value for one line, cut after `maximum` bytes (0: no limit).

    The text is quoted only if it would otherwise be ambiguous.
    """
    if maximum and len(data) > maximum:
        return f"{quoted(data[:maximum])}… ({len(data):,} bytes)"
    plain = data and all(0x21 <= byte < 0x7F and byte not in b"\"'\\" for byte in data)
    return data.decode() if plain else quoted(data)
