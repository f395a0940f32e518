"""The table as Markdown."""

from collections.abc import Iterable, Sequence
from typing import Final

from tests.applications.faults import FAULTS
from tests.applications.load import Counts
from tests.applications.trial import SLOW_WRITE_S, Outcome
from tests.applications.verdict import BYSTANDER, EXCUSES, HARMS, Row
from tests.applications.workloads import DEFAULTS, GUIDE

MARK: Final = "<!-- `python -m tests.applications.table --write` writes the rest of this page. -->\n"
HEADINGS: Final = {GUIDE: "guides", DEFAULTS: "defaults"}


def harms_of(counts: Counts) -> list[str]:
    """Return what went wrong, such as `2 jobs lost` and `1 worker exited`."""
    return [harm.times(number) for field, harm in HARMS.items() if (number := getattr(counts, field))]


def disturbance_of(counts: Counts) -> list[str]:
    """Return the errors, if any, and the longest pause, such as `12 errors` and `47 s pause`."""
    errors = {0: [], 1: ["1 error"]}.get(counts.errors, [f"{counts.errors:,} errors"])
    return [*errors, f"{_seconds(counts)} s pause"]


def _seconds(counts: Counts) -> str:
    over = "" if counts.has_resumed else "over "
    return f"{over}{counts.pause_s:.{int(counts.pause_s < 10)}f}"


def markdown(rows: Sequence[Row]) -> str:
    """Return the sections of the page that follow `MARK`."""
    parts = [
        "## Results",
        f"These are the results of {_runs(rows)}. In each case that is not listed, no job was lost, left "
        "reserved or repeated on either store, no worker exited or hung, and every call returned.",
        _harmed_cells(rows),
        "## The faults",
        "The figures cover all applications, with both kinds of settings. The pause is the range of their "
        "longest pauses, and the page is one of the Django site that needs no store.",
        _faults(rows),
    ]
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


def _harmed_cells(rows: Sequence[Row]) -> str:
    def cell(counts: Counts, *, is_red: bool = False) -> str:
        return ", ".join(["**✗ breaks its rule**"] * is_red + harms_of(counts)) or "no harm"

    lines = []
    for row in rows:
        for application, settings in row.plan.cells:
            name = f"{application}-{settings}"
            ironkv = row.ironkv.counts[name]
            redis = row.redis.counts[name]
            is_red = name in row.problems()
            if is_red or harms_of(ironkv) or harms_of(redis):
                case = [FAULTS[row.plan.fault].title, application, HEADINGS[settings]]
                lines.append([*case, cell(ironkv, is_red=is_red), cell(redis)])
    return table(["fault", "application", "settings", "IronKV", "Redis"], lines)


def _faults(rows: Sequence[Row]) -> str:
    lines = []
    for row in rows:
        fault = FAULTS[row.plan.fault]
        case = [f"{fault.title} (`{row.plan.fault}`)", f"{row.plan.duration_s:g} s", fault.control]
        lines.append([*case, _totals(row.ironkv), _totals(row.redis)])
    return table(["fault", "duration", "Redis is", "IronKV", "Redis"], lines)


def _totals(outcome: Outcome) -> str:
    cells = outcome.counts.values()
    by_pause = sorted(cells, key=lambda each: each.pause_s)
    parts = [
        f"{sum(each.accepted for each in cells):,} jobs",
        f"{sum(each.errors for each in cells):,} errors",
        f"{_seconds(by_pause[0])} to {_seconds(by_pause[-1])} s pause",
    ]
    site = outcome.counts.get(f"Django-{GUIDE}")
    if site and site.plain_page_s is not None:
        parts.append(f"{site.plain_page_s:.2f} s for the page")
    return "<br>".join(parts)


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
