"""The rule that judges IronKV, and the results as Markdown."""

import re
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from tests.applications import restarts
from tests.applications.catalog import ROOT
from tests.applications.load import Counts
from tests.applications.report import table
from tests.applications.sentinel.setups import IRONKV, REDIS, SETUPS, TUNED
from tests.applications.sentinel.trial import FAULTS, LOADS, NO_BACKLOG, Result
from tests.applications.verdict import HARMS, Harm

PAGE: Final = ROOT / "docs" / "under-faults.md"
README: Final = ROOT / "README.md"
BLOCK: Final = re.compile(r"(?<=<!-- measured: machine-loss -->\n).*?(?=<!-- end -->)", re.DOTALL)
NOTICED: Final = HARMS | {"failed": Harm("call", "failed")}
"""The fields of `Counts` that must be 0 on IronKV."""
UNHARMED: Final = "no loss, no error"
IN_README: Final = ("lost", "failed", "repeated", "hung", "exits")


def problems(results: Iterable[Result]) -> list[str]:
    """Return a line for all that an application has noticed on IronKV, apart from a pause."""
    found = []
    for result in (each for each in results if each.plan.setup == IRONKV):
        for name, counts in result.counts.items():
            noticed = [
                harm.times(getattr(counts, field))
                for field, harm in NOTICED.items()
                if getattr(counts, field)
            ]
            if counts.errors:
                noticed.append(Harm("error", "logged").times(counts.errors))
            if not counts.was_reached:
                noticed.append("the fault has not reached it")
            if noticed:
                found.append(f"{result.plan}, {name}: {', '.join(noticed)}")
    return found


def write_pages(results: Sequence[Result]) -> None:
    """Replace the measured blocks of the page and of the README. Raises ValueError if one is missing."""
    _replace_block(PAGE, f"{_conditions(results)}\n\n{tables(results)}")
    of_workers = restarts.README_ROW.findall(README.read_text())  # the table of applications measures it
    _replace_block(README, "\n".join([readme_table(results), *of_workers]))


def _replace_block(page: Path, text: str) -> None:
    updated, count = BLOCK.subn(lambda _: f"\n{text}\n\n", page.read_text())
    if count != 1:
        raise ValueError(f"{page} must have one block <!-- measured: machine-loss -->")
    page.write_text(updated)


def tables(results: Sequence[Result]) -> str:
    """Return a section for each fault, with a row for each load and a column for each setup."""
    sections = []
    for fault, title in FAULTS.items():
        setups = [setup for setup in SETUPS if _runs(results, fault, setup, "Celery")]
        rows = [
            [
                name.replace(NO_BACKLOG, ", no backlog"),
                *(_cell(results, fault, each, name) for each in setups),
            ]
            for name in LOADS
        ]
        if setups:
            heads = ["library", *(SETUPS[setup].title for setup in setups)]
            sections.append(f"### The primary's {title}\n\n{table(heads, rows)}")
    return "\n\n".join(sections)


def readme_table(results: Sequence[Result]) -> str:
    """Return Celery's row of each fault."""
    setups = (IRONKV, REDIS, TUNED)
    rows = []
    for fault, title in FAULTS.items():
        cells = []
        for setup in setups:
            runs = _runs(results, fault, setup, "Celery")
            cells.append(", ".join([*(_harms(runs, IN_README) or [UNHARMED]), _pause(runs)]))
        rows.append([f"the primary's {title}", *cells])
    return table(["Celery, when", *(SETUPS[setup].title for setup in setups)], rows)


def _runs(results: Iterable[Result], fault: str, setup: str, name: str) -> list[Counts]:
    return [each.counts[name] for each in results if (each.plan.fault, each.plan.setup) == (fault, setup)]


def _cell(results: Sequence[Result], fault: str, setup: str, name: str) -> str:
    runs = _runs(results, fault, setup, name)
    parts = _harms(runs, NOTICED) or [UNHARMED]
    if not name.endswith(NO_BACKLOG):  # without a backlog, the worker also pauses for lack of jobs
        parts.append(_pause(runs))
    parts.append(f"{_range(each.accepted for each in runs)} jobs accepted")
    return "<br>".join(parts)


def _harms(runs: Sequence[Counts], fields: Iterable[str]) -> list[str]:
    """Return what went wrong in any run, such as `0 to 3 jobs repeated` or `worker hung in 1 of 3 runs`."""
    found = []
    for field in fields:
        harm = NOTICED[field]
        numbers = [getattr(each, field) for each in runs]
        if not any(numbers):
            continue
        if harm.noun == "worker":
            how_often = "" if all(numbers) else f" in {sum(map(bool, numbers))} of {len(runs)} runs"
            text = f"worker {harm.fate}{how_often}"
        else:
            text = harm.times(_range(numbers))
        found.append(f"**{text}**" if field in ("lost", "hung") else text)
    return found


def _pause(runs: Sequence[Counts]) -> str:
    """Return the longest wait of the worker or the producer. A wait that never ended is `over` a time."""

    def length(counts: Counts) -> float:
        return max(counts.pause_s, counts.call_s)

    ended = [length(each) for each in runs if not (each.hung or each.hanging)]
    endless = [length(each) for each in runs if each.hung or each.hanging]
    if not endless:
        return f"{_range(ended, _seconds)} s pause"
    shortest = f"{_seconds(min(ended))} to " if ended else ""
    return f"{shortest}over {int(min(endless))} s pause"


def _conditions(results: Sequence[Result]) -> str:
    def listed(texts: Iterable[str]) -> str:
        return " and ".join(sorted(set(texts)))

    def load_during(runs: Sequence[Result]) -> str:
        loads = _range((each.load_average for each in runs), "{:.1f}".format)
        has_priority = all(each.has_priority for each in runs)
        return loads + ", but they had priority over other work (`nice`)" * has_priority

    dates = listed(each.date for each in results)
    versions = listed(each.version for each in results)
    return (
        f"Measured on {dates} with {versions}. "
        f"Each range covers {max(each.plan.number for each in results)} runs.\n"
        f"All servers and applications shared {listed(each.machine for each in results)}.\n"
        "During IronKV's runs, the machine's load average was "
        f"{load_during([each for each in results if each.plan.setup == IRONKV])}.\n"
        f"During Redis's runs, it was {load_during([each for each in results if each.plan.setup != IRONKV])}."
    )


def _seconds(value: float) -> str:
    return f"{value:.1f}" if value < 10 else f"{value:.0f}"


def _range(values: Iterable[float], show: Callable[[float], str] = "{:,}".format) -> str:
    ordered = sorted(values)
    low, high = show(ordered[0]), show(ordered[-1])
    return low if low == high else f"{low} to {high}"
