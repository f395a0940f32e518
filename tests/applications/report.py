"""The table as Markdown."""

from collections.abc import Iterable, Sequence
from typing import Final

from tests.applications.faults import FAULTS
from tests.applications.load import Counts
from tests.applications.trial import SLOW_WRITE_S, Outcome
from tests.applications.verdict import BYSTANDER, EXCUSES, HARMS, Row
from tests.applications.workloads import DEFAULTS, GUIDE, WORKLOADS

MARK: Final = "<!-- `python -m tests.applications.table --write` writes the rest of this page. -->\n"
HEADINGS: Final = {GUIDE: "guides' settings", DEFAULTS: "defaults"}


def harms_of(counts: Counts) -> list[str]:
    """Return what went wrong, such as `2 jobs lost` and `1 worker exited`."""
    return [harm.times(number) for field, harm in HARMS.items() if (number := getattr(counts, field))]


def disturbance_of(counts: Counts) -> list[str]:
    """Return the errors, if any, and the longest pause, such as `12 errors` and `47 s pause`."""
    errors = {0: [], 1: ["1 error"]}.get(counts.errors, [f"{counts.errors:,} errors"])
    over = "" if counts.has_resumed else "over "
    return [*errors, f"{over}{counts.pause_s:.{int(counts.pause_s < 10)}f} s pause"]


def markdown(rows: Sequence[Row]) -> str:
    """Return the sections of the page that follow `MARK`."""
    parts = [
        "## Results",
        f"These are the results of {_runs(rows)}. If a cell has only a pause, nothing else went wrong.",
    ]
    for application in WORKLOADS:
        if any(application == name for row in rows for name, _ in row.plan.cells):
            parts += [f"### {application}", _cells(rows, application)]
    parts += ["## The faults", _faults(rows)]
    parts += [_bystander(row) for row in rows if row.ironkv.slow_share is not None]
    parts += ["## Exceptions to the first rule", _excuses()]
    return "\n\n".join(parts) + "\n"


def _runs(rows: Sequence[Row]) -> str:
    """Return the version and the seed. If the rows were measured with several, name the rows of each."""
    faults: dict[str, list[str]] = {}
    for row in rows:
        faults.setdefault(f"{row.version} with the seed {row.plan.seed}", []).append(f"`{row.plan.fault}`")
    if len(faults) == 1:
        return next(iter(faults))
    return ", and of ".join(f"{run} ({', '.join(names)})" for run, names in faults.items())


def _cells(rows: Sequence[Row], application: str) -> str:
    def cell(counts: Counts | None, *, is_red: bool = False) -> str:
        if counts is None:
            return "not run"
        harms = ["✗ breaks its rule"] * is_red + harms_of(counts)
        return "<br>".join([*(f"**{each}**" for each in harms), *disturbance_of(counts)])

    lines = []
    for row in rows:
        line = [FAULTS[row.plan.fault].title]
        for name in (f"{application}-{settings}" for settings in HEADINGS):
            line.append(cell(row.ironkv.counts.get(name), is_red=name in row.problems()))
            line.append(cell(row.redis.counts.get(name)))
        lines.append(line)
    heads = [f"{store}, {settings}" for settings in HEADINGS.values() for store in ("IronKV", "Redis")]
    return table(["fault", *heads], lines)


def _faults(rows: Sequence[Row]) -> str:
    def plain_page(outcome: Outcome) -> str:
        counts = outcome.counts.get(f"Django-{GUIDE}")
        return f"{counts.plain_page_s:.2f} s" if counts and counts.plain_page_s is not None else "not run"

    heads = ["fault", "duration", "Redis is", "accepted jobs", "latency of a Django page that needs no store"]
    lines = []
    for row in rows:
        fault = FAULTS[row.plan.fault]
        jobs = [sum(each.accepted for each in outcome.counts.values()) for outcome in (row.ironkv, row.redis)]
        lines.append(
            [
                f"{fault.title} (`{row.plan.fault}`)",
                f"{row.plan.duration_s:g} s",
                fault.control,
                f"IronKV: {jobs[0]:,}<br>Redis: {jobs[1]:,}",
                f"IronKV: {plain_page(row.ironkv)}<br>Redis: {plain_page(row.redis)}",
            ]
        )
    return table(heads, lines)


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
            ", ".join(HARMS[harm].times(each.bound) for harm in each.harms),
            each.reason,
        ]
        for each in EXCUSES
    ]
    return table(["applications", "faults", "at most", "reason"], lines)


def table(heads: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    """Return a table in Markdown."""
    rule = "|" + "---|" * len(heads)
    return "\n".join([f"| {' | '.join(heads)} |", rule, *(f"| {' | '.join(line)} |" for line in lines)])
