"""Summary: writes measured figures into the README and the documentation (`tools/bench docs`).

Each block stands between the comments `<!-- measured: NAME -->` and `<!-- end -->`.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Sequence
from typing import Final

from bench import data_sets, plot
from bench.machine import ROOT
from bench.report import Report
from bench.servers import redis_version
from bench.workloads import STYLES

SECTIONS: Final = ("workloads", "durable", "memory")
"""Sections whose results it needs."""
PAGES: Final = ("README.md", "docs/reference/performance.md", "docs/get-started/comparison.md")
RECOMMENDED: Final = {
    "job queues": "queue",
    "locks": "locks",
    "counters": "counters",
    "sessions": "sessions",
    "streams": "events",
}
"""Uses for which comparison.md recommends IronKV, and the workload that measures each."""
PLOT: Final = "docs/images/workloads.svg"
OVERLOADED: Final = "The machine was overloaded by other work, which raises all times and lowers all rates."
BLOCK: Final = re.compile(r"(<!-- measured: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)


def renew(report: Report) -> Sequence[str]:
    """Write the figures of a report into the pages and the plot, and return the names of these files."""
    texts = blocks(report)
    for page in PAGES:
        text = (ROOT / page).read_text()
        (ROOT / page).write_text(BLOCK.sub(lambda old: f"{old[1]}\n{texts[old[2]]}\n\n{old[3]}", text))
    speeds = {
        name: {style: times.speeds for style, times in styles.items()}
        for name, styles in report.workloads.items()
    }
    caption = f"By processor time, beside Redis {redis_version()} with appendfsync always. Median and range."
    (ROOT / PLOT).write_text(plot.speeds(speeds, caption))
    return (*PAGES, PLOT)


def blocks(report: Report) -> dict[str, str]:
    """Return the text of each block, by its name."""
    if not report.durable:
        raise SystemExit("the figures of the documentation need Redis 7.2 or newer")
    workloads = [
        [
            name,
            *(cell for times in styles.values() for cell in (_range(times.leader, 0), _range(times.speeds))),
        ]
        for name, styles in report.workloads.items()
    ]
    durable = [
        [str(clients), _range(rates.ironkv, -2), _range(rates.redis, -2), _range(rates.ratios)]
        for clients, rates in report.durable.items()
    ]
    texts = {
        "overview": _table(["", f"IronKV beside Redis {redis_version()}"], _overview(report)),
        "conditions": _conditions(report),
        "workloads": _table(
            ["workload", *(f"{style}: {what}" for style in STYLES for what in ("µs", "speed"))], workloads
        ),
        "durable": _table(["connections", "IronKV, SET/s", "Redis with WAITAOF, SET/s", "ratio"], durable),
        "memory": _table(*data_sets.answers(report.memory)),
    }
    texts["recommended"] = recommended(workloads)
    if report.load > report.machine.cores:
        for name in ("overview", "conditions"):
            texts[name] += f"\n\n{OVERLOADED}"
    return texts


def recommended(workloads: Iterable[Sequence[str]]) -> str:
    """Return the table of comparison.md, from the rows of the table `workloads`."""
    speeds = {name: cells[1::2] for name, *cells in workloads}
    rows = [[use, *speeds[name]] for use, name in RECOMMENDED.items()]
    return _table(["use", *(f"speed, {style} clients" for style in STYLES)], rows)


def _overview(report: Report) -> list[list[str]]:
    def speed(name: str) -> str:
        speeds = (each for times in report.workloads[name].values() for each in times.speeds)
        return f"{_range(speeds)} times the speed"

    ratios = (each for rates in report.durable.values() for each in rates.ratios)
    return [
        ["GET", speed("GET")],
        ["SET", speed("SET")],
        ["a cache: GET, MGET, SET EX", speed("cache")],
        ["a queue: LPUSH in MULTI, RPOP", speed("queue")],
        ["SET, beside a Redis with two replicas and `WAITAOF`", f"{_range(ratios)} times the rate"],
        [
            "memory of each node",
            f"{_range((each.ratio for each in report.memory.values()), 1)} times as much",
        ],
    ]


def _conditions(report: Report) -> str:
    return (
        f"Measured on {time.strftime('%Y-%m-%d')} beside Redis {redis_version()}. "
        f"Each range covers {report.rounds} rounds.\nThe machine: {report.machine}.\n"
        f"All servers and the load generator shared its cores. "
        f"Its load average before the run was {report.load:.1f}."
    )


def _range(values: Iterable[float], digits: int = 2) -> str:
    """Return the lowest and the highest value, rounded to `digits` after the point."""
    ordered = sorted(values)
    low, high = (f"{round(each, digits):,.{max(digits, 0)}f}" for each in (ordered[0], ordered[-1]))
    return low if low == high else f"{low} to {high}"


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(row)} |" for row in (heads, *rows))
    return "\n".join([head, "|---|" + "---:|" * (len(heads) - 1), *body])
