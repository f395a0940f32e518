"""Output of the offline tools: tables and progress bars for people, JSON for programs, one line per error."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import lmdb
from rich.console import Console, RenderableType
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
from rich.table import Table
from rich.text import Text

from ironkv import exit_status
from ironkv.client.connection import ErrorReply, ProtocolFault
from ironkv.client.options import Unreachable
from ironkv.diagnosis.units import size as size
from ironkv.errors import Fault, IronKVError
from ironkv.offline.data_dir import InUse
from ironkv.offline.data_dir import Progress as Report
from ironkv.resp.quoting import quoted as quoted

out: Final = Console(highlight=False)
_errors: Final = Console(stderr=True, highlight=False)
_LOGIN: Final = re.compile(r"\b(NOAUTH|WRONGPASS|NOPERM)\b")
"""Codes of the errors by which a node rejects a login."""
_is_other_server = re.compile(r"unknown command '(RAFT|IRONKV)'").search


class Refused(Exception):
    """A request that was refused or could not be completed. The message gives the reason."""


def guarded(main: Callable[[], int]) -> int:
    """Run a tool and return its exit status. An error becomes one line on stderr."""
    os.umask(0o077)  # the files that the tools write hold values and password hashes
    try:
        status = main()
        sys.stdout.flush()
        return status
    except BrokenPipeError:  # | head
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 0
    except KeyboardInterrupt:
        return exit_status.INTERRUPTED
    except lmdb.Error as error:
        return _refused(Fault(f"a file cannot be read or written: {error}"))
    except (IronKVError, ErrorReply, ProtocolFault, Refused, OSError) as error:
        return _refused(error)


def _refused(error: Exception) -> int:
    text = str(error)
    if _is_other_server(text):
        text = "this server is not an IronKV node, but Redis: name a node with --host and --port"
    _errors.print(styled("error:", f" {text}", "red"), soft_wrap=True)
    return _status_of(error)


def _status_of(error: Exception) -> int:
    """Return the exit status for an error, or for its cause if it has one."""
    causes: list[BaseException] = [error]
    while (cause := causes[-1].__cause__) is not None:
        causes.append(cause)
    if _LOGIN.search(str(error)):
        return exit_status.NO_PERMISSION
    for each in reversed(causes):
        match each:
            case ErrorReply():
                return exit_status.FAILED
            case InUse() | Unreachable() | ProtocolFault() | ConnectionError() | TimeoutError():
                return exit_status.UNAVAILABLE
            case FileNotFoundError() | NotADirectoryError():
                return exit_status.NO_INPUT
            case IronKVError():
                return exit_status.FAULT
    return exit_status.FAILED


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
