"""Summary: writes measured figures into the README and the documentation (`tools/bench docs`).

Each block stands between the comments `<!-- measured: NAME -->` and `<!-- end -->`. The one table of the
README has rows from several sections, so each row is found by its label.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from bench import data_sets, pauses, plot, ways
from bench.faults.outcomes import IRONKV, REDIS, Fault
from bench.machine import ROOT
from bench.report import Report
from bench.servers import redis_version
from bench.workloads import STYLES

SECTIONS: Final = ("workloads", "ways", "durable", "memory", "pauses")
"""Sections whose results the documentation shows."""
README: Final = "README.md"
PAGES: Final = (README, "docs/reference/performance.md", "docs/get-started/comparison.md")
PLOT: Final = "docs/images/workloads.svg"
LATENCY_PLOT: Final = "docs/images/latency.svg"
RECOMMENDED: Final = {
    "job queues": "queue",
    "locks": "locks",
    "counters": "counters",
    "sessions": "sessions",
    "streams": "events",
}
"""Uses for which comparison.md recommends IronKV, and the workload that measures each."""
OVERLOADED: Final = "The machine was overloaded by other work, which raises all times and lowers all rates."
BLOCK: Final = re.compile(r"(<!-- measured: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)


def renew(report: Report) -> Sequence[str]:
    """Write the figures of a report into the pages and the plots, and return the names of these files.

    The blocks and plots of sections that the report lacks stay as they are.
    """
    texts = blocks(report)

    def renewed(old: re.Match[str]) -> str:
        return f"{old[1]}\n{texts[old[2]]}\n\n{old[3]}" if old[2] in texts else old[0]

    files = {page: BLOCK.sub(renewed, (ROOT / page).read_text()) for page in PAGES}
    files[README] = _renewed_readme(report)
    if report.workloads:
        files[PLOT] = _speed_plot(report)
    if report.pauses is not None:
        files[LATENCY_PLOT] = _latency_plot(report.pauses)
    changed = [name for name, text in files.items() if name not in PAGES or text != (ROOT / name).read_text()]
    for name in changed:
        (ROOT / name).write_text(files[name])
    return changed


def _speed_plot(report: Report) -> str:
    speeds = {
        name: {style: times.speeds for style, times in styles.items()}
        for name, styles in report.workloads.items()
    }
    caption = f"By processor time, beside Redis {redis_version()} with appendfsync always. Median and range."
    return plot.speeds(speeds, caption)


def _latency_plot(found: pauses.Latencies) -> str:
    timelines = {
        server: {name: phase.timeline for name, phase in phases.items()}
        for server, phases in found.phases.items()
    }
    seconds = pauses.STEP_S * len(timelines[pauses.OWN][pauses.EXPIRY])
    caption = (
        f"The worst latency in each {pauses.STEP_S:g} s, with {found.keys:,} keys. "
        f"Each phase lasts {seconds:g} s, and the dashed line marks its event."
    )
    return plot.latencies(timelines, pauses.EVENT_S / seconds, caption)


def blocks(report: Report) -> dict[str, str]:
    """Return the text of each block for which the report has the figures, by its name.

    Each section can be renewed alone. So its tables are followed by the conditions of their own run.
    """
    once = _conditions(report, has_ranges=False)
    with_ranges = _conditions(report, has_ranges=True)
    machine = f"The machine: {report.machine}.\nAll servers and the load generator shared its cores."
    texts = {}
    # This block heads the page on performance. The faults are on another page, and are measured separately.
    if any(getattr(report, section) for section in SECTIONS):
        texts["machine"] = machine
    if report.workloads:
        texts["workloads"] = f"{_workloads(report)}\n\n{with_ranges}"
        texts["recommended"] = _recommended("speed", lambda name, style: report.workloads[name][style].speeds)
    if report.ways:
        for name, table in (("ways", ways.time_table), ("rates", ways.rate_table)):
            tables = [_table(*table(report.ways, style, _range)) for style in ways.STYLES]
            texts[name] = "\n\n".join(
                [*tables, f"Here, plain clients are {ways.CLIENTS} connections. {with_ranges}"]
            )
        texts["recommended_rates"] = _recommended(
            "rate", lambda name, style: report.ways[name][style].to_redis(ways.PROXY)
        )
    if report.durable:
        texts["durable"] = f"{_durable(report)}\n\n{with_ranges}"
    if report.memory:
        texts["memory"] = f"{_table(*data_sets.answers(report.memory))}\n\n{once}"
    if report.pauses is not None:
        texts["pauses"] = f"{_table(*pauses.answers(report.pauses))}\n\n{once}"
    if report.faults is not None:
        texts["faults"] = f"{_table(*report.faults.table(_range), labels=2)}\n\n{with_ranges}\n{machine}"
    if report.load > report.machine.cores:
        for name in texts.keys() - {"machine", "memory"}:
            texts[name] += f"\n\n{OVERLOADED}"
    return texts


def _workloads(report: Report) -> str:
    heads = ["workload", *(f"{style}: {what}" for style in STYLES for what in ("µs", "speed"))]
    rows = [
        [
            name,
            *(cell for times in styles.values() for cell in (_range(times.leader, 0), _range(times.speeds))),
        ]
        for name, styles in report.workloads.items()
    ]
    return _table(heads, rows)


def _durable(report: Report) -> str:
    rows = [
        [str(clients), _range(rates.ironkv, -2), _range(rates.redis, -2), _range(rates.ratios)]
        for clients, rates in report.durable.items()
    ]
    return _table(["connections", "IronKV, SET/s", "Redis with WAITAOF, SET/s", "ratio"], rows)


def _recommended(what: str, ratios: Callable[[str, str], Sequence[float]]) -> str:
    """Return a table of comparison.md. `ratios` gives a value for each round, by workload and style."""
    rows = [[use, *(_range(ratios(name, style)) for style in STYLES)] for use, name in RECOMMENDED.items()]
    return _table(["use", *(f"{what}, {style} clients" for style in STYLES)], rows)


def readme_rows(report: Report) -> dict[str, list[str]]:
    """Return the cells for IronKV and Redis by label, for each row whose figures the report has."""
    rows = {}
    if report.faults is not None:
        for fault in (Fault.CUT, Fault.KILL, Fault.KILL_ALL):
            rows[fault.value] = [report.faults.summary(fault, setup, _range) for setup in (IRONKV, REDIS)]
    if report.ways:
        rates = ways.mean_rate(report.ways, "plain")
        rows["rate of applications, each write on two disks"] = [_range(rates), "1"]
    if report.workloads:
        for name in ("cache", "queue"):
            speeds = (each for times in report.workloads[name].values() for each in times.speeds)
            rows[f"speed of a {name}"] = [_range(speeds), "1"]
    if report.memory:
        ratios = (each.ratio for each in report.memory.values())
        rows["memory of each node, by data type"] = [_range(ratios, 1), "1"]
    return rows


def _renewed_readme(report: Report) -> str:
    text = (ROOT / README).read_text()
    if report.load > report.machine.cores:
        return text  # the table has no room for the warning that the other pages get
    for label, cells in readme_rows(report).items():
        text = re.sub(rf"(?m)^\| {re.escape(label)} \|.*", f"| {' | '.join([label, *cells])} |", text)
    return text


def _conditions(report: Report, *, has_ranges: bool) -> str:
    text = (
        f"Measured on {time.strftime('%Y-%m-%d')} beside Redis {redis_version()}. "
        f"The load average before the run was {report.load:.1f}."
    )
    return f"{text} Each range covers {report.rounds} rounds." if has_ranges and report.rounds > 1 else text


def _range(values: Iterable[float], digits: int = 2) -> str:
    """Return the lowest and the highest value, rounded to `digits` after the point."""
    ordered = sorted(values)
    low, high = (f"{round(each, digits):,.{max(digits, 0)}f}" for each in (ordered[0], ordered[-1]))
    return low if low == high else f"{low} to {high}"


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    """Return a table in Markdown. The first `labels` columns hold text, and the others figures."""
    head, *body = (f"| {' | '.join(row)} |" for row in (heads, *rows))
    return "\n".join([head, "|" + "---|" * labels + "---:|" * (len(heads) - labels), *body])
