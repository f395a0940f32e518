"""History for the console's charts: one sample of each node every 30 s, kept for a day.

Each node takes samples of itself, and fetches the samples of the other nodes. So the charts still show the
past of a dead node, and a node that was down fills its gaps from the others. A file in the data directory
keeps the samples across restarts.
"""

import contextlib
import json
from collections import deque
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

INTERVAL_S: Final = 30
KEPT: Final = 24 * 3600 // INTERVAL_S
POINTS_MAX: Final = 300
"""Maximum points of a line."""
FILE: Final = "console.history"
COUNTERS: Final = ("hits", "misses", "evicted", "errors", "uptime")
HIT_RATE: Final = 6
"""Column of the hit rate in a row."""

Row = list[Any]
"""One sample of one node. Its columns are:

    0  Unix time in seconds
    1  commands per second
    2  median commit latency in µs
    3  99th percentile of the commit latency in µs
    4  bytes of memory
    5  bytes on disk
    6  hit rate in percent, or None without lookups
    7  evictions per second
    8  errors per second
    9  id of the leader, or None
"""


class History:
    """Samples of all nodes. Only the HTTP thread uses it."""

    def __init__(self, me: str, directory: Path) -> None:
        self._me = me
        self._path = directory / FILE
        self._rows: dict[str, deque[Row]] = {}
        self._counted: Mapping[str, float] = {}
        """Counters at the last sample of this node."""

    def load(self, now_s: float) -> None:
        """Read the samples of the last day."""
        with contextlib.suppress(OSError, ValueError, TypeError, LookupError):  # stop at a corrupt line
            for line in self._path.read_text().splitlines():
                node, row = json.loads(line)
                if row[0] > now_s - KEPT * INTERVAL_S:
                    self._rows.setdefault(node, deque(maxlen=KEPT)).append(row)

    def sample(self, stats: Mapping[str, Any]) -> Row:
        """Return a sample of this node, from the stats of `web.node_stats`."""
        counted = {name: stats[name] for name in COUNTERS} | {"errors": sum(stats["errors"].values())}
        before = self._counted or counted
        self._counted = counted
        since = [max(counted[name] - before[name], 0) for name in COUNTERS]
        hits, misses, evicted, errors, passed_s = since
        return [
            round(stats["time"]), *stats["recent"].values(), stats["memory"]["used"],
            stats["journal"]["bytes_used"] + stats["snapshot"]["bytes_used"],
            round(100 * hits / (hits + misses), 1) if hits + misses else None,
            round(evicted / max(passed_s, 1), 2), round(errors / max(passed_s, 1), 2),
            stats["raft"]["leader"],
        ]  # fmt: skip

    def add(self, node: str, rows: Iterable[Row]) -> str:
        """Store those samples of a node that are new, and return their lines for the file (see `write`)."""
        kept = self._rows.setdefault(node, deque(maxlen=KEPT))
        new = [row for row in rows if not kept or row[0] > kept[-1][0]]
        kept += new
        return "".join(_line(node, row) for row in new)

    def all_lines(self) -> str:
        """Return the content of a new file."""
        return "".join(_line(node, row) for node, rows in self._rows.items() for row in rows)

    def write(self, text: str, *, anew: bool) -> None:
        """Append `text` to the file, or with `anew` replace the file by it. Any thread may call this.

        There is no fsync, and errors are ignored, because a loss only leaves a gap in the charts.
        """
        new = self._path.with_suffix(".new")
        with contextlib.suppress(OSError):
            with (new if anew else self._path).open("w" if anew else "a") as file:
                file.write(text)
            if anew:
                new.replace(self._path)

    def newest_s(self, node: str) -> float:
        """Return the time of the newest sample of a node, 0 if there is none."""
        rows = self._rows.get(node)
        return rows[-1][0] if rows else 0

    def own(self, after_s: float) -> list[Row]:
        """Return this node's samples after a time."""
        return [row for row in self._rows.get(self._me, ()) if row[0] > after_s]

    def lines(self, now_s: float, span_s: int) -> dict[str, Any]:
        """Return the samples of the last `span_s` seconds as {"step": seconds, "nodes": {id: rows}}.

        To keep a node's line within `POINTS_MAX` points, consecutive samples are merged. A merged point has
        the highest value of each column, but the lowest hit rate, so that a bad moment stays visible.
        """
        size = -(-span_s // (INTERVAL_S * POINTS_MAX))
        recent = {node: [row for row in rows if row[0] > now_s - span_s] for node, rows in self._rows.items()}
        nodes = {
            node: [_merged(rows[at : at + size]) for at in range(0, len(rows), size)]
            for node, rows in recent.items()
        }
        return {"step": size * INTERVAL_S, "nodes": nodes}


def _merged(rows: list[Row]) -> Row:
    if len(rows) == 1:
        return rows[0]
    columns = [[value for value in column if value is not None] for column in zip(*rows, strict=True)]
    merged: Row = [max(column, default=None) for column in columns[:-1]]
    merged[HIT_RATE] = min(columns[HIT_RATE], default=None)
    return [*merged, columns[-1][-1] if columns[-1] else None]


def _line(node: str, row: Row) -> str:
    return json.dumps([node, row], separators=(",", ":")) + "\n"
