"""Checks of the archives that the nodes know (`ironkv archive`)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import SINCE, Finding, Level, fine, trouble
from ironkv.admin.diagnosis.node_status import NodeStatus, fields
from ironkv.system.units import duration

LAG_S: Final = 60
"""Lag in seconds above which an archive is in trouble."""
GAP_SHOWN_S: Final = 86_400


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    views: dict[str, list[tuple[NodeStatus, dict[str, str]]]] = {}
    for node in nodes:
        for name, text in node.info.items():
            if name.removeprefix("ironkv_archive").isdigit():
                mark = fields(text)
                views.setdefault(mark["name"], []).append((node, mark))
    for name, seen in sorted(views.items()):
        node, mark = max(seen, key=lambda each: float(each[1]["lag_seconds"]))
        lag_s = float(mark["lag_seconds"])
        uploaded = int(mark["uploaded_index"])
        if lag_s > LAG_S:
            yield trouble(
                "archive",
                f"{name} lacks the writes of the last {duration(lag_s)}, according to {node.id}. Check that "
                "`ironkv archive` runs, and read its log. If this archive is no longer wanted, run "
                f"`ironkv archive forget {name}`",
            )
        elif not uploaded:
            yield fine("archive", f"{name} waits for its first snapshot")
        else:
            behind = f"is {lag_s:.1f} s behind" if lag_s else "has every write"
            yield fine("archive", f"{name} {behind}, up to entry {uploaded:,}")
        gap_s = max(int(each["last_gap_time"]) for _, each in seen)
        if gap_s and node.received_us / 1e6 - gap_s < GAP_SHOWN_S:
            text = (
                f"{name} fell too far behind, and began again at {SINCE}. `ironkv archive list` shows the "
                "gap, which cannot be restored. Raise journal.max_archive_backlog to bridge longer outages"
            )
            yield Finding(Level.WARNING, "archive", text, gap_s)
