"""The columns of the table of queues."""

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import asdict
from rich.table import Table

from ironkv.cli import output
from ironkv.modules.queues.state.table import JobQueue, duration

STORED: Final = (
    "name",
    "db",
    "kind",
    "key",
    "next_end",
    "waiting",
    "running",
    "delayed",
    "failed",
    "oldest_s",
)
"""Fields that need no running node."""


def document(queue: JobQueue) -> dict[str, Any]:
    """Return a row for --json."""
    return {**asdict(queue), "key": output.shown(queue.key)}


def table_of(title: str, rows: Sequence[dict[str, Any]]) -> Table:
    """Return the table of these documents. It has a column only for the fields that they have."""
    fields = [each for each in ("shard", "db") if any(row.get(each) for row in rows)]
    fields += [each for each in _HEADINGS if each in rows[0] and each not in ("shard", "db")]
    table = output.table(title, *(_HEADINGS[each] for each in fields))
    for row in rows:
        output.row(table, *(_cell(row, each) for each in fields))
    return table


_HEADINGS: Final = {
    "shard": "shard", "db": ">db", "name": "queue", "kind": "kind", "waiting": ">waiting",
    "running": ">running", "delayed": ">delayed", "failed": ">failed", "workers": ">workers", "idle": ">idle",
    "oldest_s": ">oldest job", "remark": "",
}  # fmt: skip


def _cell(row: dict[str, Any], field: str) -> str:
    value = row[field]
    if value is None:
        return "-"
    if field == "oldest_s":
        return f"{'≥ ' * row.get('oldest_is_minimum', False)}{duration(value)}"
    return f"{value:,}" if isinstance(value, int) else str(value)
