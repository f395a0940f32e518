"""The table as Markdown."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from tests.applications.faults import FAULTS
from tests.applications.load import Counts
from tests.applications.trial import SLOW_WRITE_S
from tests.applications.verdict import BYSTANDER, EXCUSES, HARMS, Row
from tests.applications.workloads import DEFAULTS, GUIDE, WORKLOADS

MARK: Final = "<!-- `python -m tests.applications.table --write` writes the rest of this page. -->\n"
HEADINGS: Final = {GUIDE: "With the settings of the guides", DEFAULTS: "With the libraries' defaults"}


def harms_of(counts: Counts) -> str:
    """Return what went wrong, such as `2 lost, 1 exited`, or `0`."""
    found = [f"{number} {words}" for harm, words in HARMS.items() if (number := getattr(counts, harm))]
    return ", ".join(found) or "0"


def disturbance_of(counts: Counts) -> str:
    """Return the errors and the longest pause, such as `12, 47 s`."""
    return f"{counts.errors}, {counts.pause_s:.{int(counts.pause_s < 10)}f} s"


def markdown(rows: Sequence[Row]) -> str:
    """Return the sections of the page that follow `MARK`."""
    runs = ", and ".join(sorted({f"{row.version} with the seed {row.plan.seed}" for row in rows}))
    parts = [f"These are the results of {runs}. Each cell has IronKV's result, a slash, and Redis's result."]
    for settings, heading in HEADINGS.items():
        if any(settings == each for row in rows for _, each in row.plan.cells):
            parts += [f"## {heading}", "What went wrong. ✗ marks a cell that breaks its rule."]
            parts.append(_cells(rows, settings, harms_of, marks_problems=True))
            parts.append("The errors that the application saw, and its longest pause:")
            parts.append(_cells(rows, settings, disturbance_of, marks_problems=False))
    parts += ["## The faults", _faults(rows)]
    parts += [_bystander(row) for row in rows if row.ironkv.slow_share is not None]
    parts += ["## Exceptions to the first rule", _excuses()]
    return "\n\n".join(parts) + "\n"


def _cells(rows: Sequence[Row], settings: str, show: Callable[[Counts], str], *, marks_problems: bool) -> str:
    names = [name for name in WORKLOADS if any((name, settings) in row.plan.cells for row in rows)]

    def cell(row: Row, name: str) -> str:
        if name not in row.ironkv.counts:
            return "not run"
        text = f"{show(row.ironkv.counts[name])} / {show(row.redis.counts[name])}"
        return f"**✗ {text}**" if marks_problems and name in row.problems() else text

    lines = [
        [FAULTS[row.plan.fault].title, *(cell(row, f"{name}-{settings}") for name in names)] for row in rows
    ]
    return _table(["fault", *names], lines)


def _faults(rows: Sequence[Row]) -> str:
    def plain_page(row: Row) -> str:
        both = [outcome.counts.get(f"Django-{GUIDE}") for outcome in (row.ironkv, row.redis)]
        return " / ".join(f"{each.plain_page_s:.2f} s" for each in both if each and each.plain_page_s)

    heads = ["fault", "name", "duration", "Redis is", "accepted jobs", "Django's page without the store"]
    lines = []
    for row in rows:
        fault = FAULTS[row.plan.fault]
        jobs = [sum(each.accepted for each in outcome.counts.values()) for outcome in (row.ironkv, row.redis)]
        duration = f"{row.plan.duration_s:g} s"
        accepted = " / ".join(f"{each:,}" for each in jobs)
        lines.append([fault.title, f"`{row.plan.fault}`", duration, fault.control, accepted, plain_page(row)])
    return _table(heads, lines)


def _bystander(row: Row) -> str:
    shares = [f"{100 * (outcome.slow_share or 0):.0f} %" for outcome in (row.ironkv, row.redis)]
    mark = "**✗** " * (BYSTANDER in row.problems())
    return (
        f"{mark}While the follower stalled, another client spent {shares[0]} of its time in writes of more "
        f"than {SLOW_WRITE_S} s. On the healthy Redis, it spent {shares[1]}."
    )


def _excuses() -> str:
    lines = [
        [
            ", ".join(each.applications),
            ", ".join(f"`{fault}`" for fault in each.faults),
            f"{each.bound} {' or '.join(HARMS[harm] for harm in each.harms)}",
            each.reason,
        ]
        for each in EXCUSES
    ]
    return _table(["applications", "faults", "at most", "reason"], lines)


def _table(heads: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    rule = "|" + "---|" * len(heads)
    return "\n".join([f"| {' | '.join(heads)} |", rule, *(f"| {' | '.join(line)} |" for line in lines)])
