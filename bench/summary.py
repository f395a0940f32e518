"""Summary: writes measured figures into the README and the documentation (`tools/bench docs`).

Each block stands between the comments `<!-- measured: NAME -->` and `<!-- end -->`. The table of the README
has rows from several sections, so each row is found by its label.
"""

import re
import time
from collections.abc import Iterable, Sequence
from statistics import fmean, median
from typing import Final

from bench import (
    celery_jobs,
    data_sets,
    failover,
    headline,
    job_queues,
    job_rates,
    json_documents,
    pauses,
    plot,
    proxy_connections,
    read_modes,
    spare_followers,
    ways,
)
from bench.machine import ROOT
from bench.report import Report
from bench.servers import redis_version

SECTIONS: Final = (
    "headline",
    "reads",
    "ways",
    "durable",
    "jobs",
    "celery",
    "jitter",
    "rates",
    "proxy",
    "memory",
    "pauses",
    "failover",
    "replay",
    "documents",
    "search",
)
"""Sections whose results performance.md shows. `tools/bench docs` measures these if none is named."""
README: Final = "README.md"
PAGES: Final = (
    README,
    "docs/performance.md",
    "docs/under-faults.md",
)
LATENCY_PLOT: Final = "docs/images/latency.svg"
RECOMMENDED: Final = {
    "job queues": "queue",
    "locks": "locks",
    "counters": "counters",
    "sessions": "sessions",
    "streams": "events",
}
"""Uses for which IronKV is made, and the workload that measures each."""
OVERLOADED: Final = "The machine was overloaded by other work, which raises all times and lowers throughput."
MEMORY_ROW: Final = "string of 100 bytes"
"""The data set that the README shows."""
BLOCK: Final = re.compile(r"(<!-- measured: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)


def update(report: Report) -> Sequence[str]:
    """Write the figures of a report into the pages and the plot, and return the names of the changed files.

    The blocks of sections that the report does not have stay as they are.
    """
    texts = blocks(report)

    def updated(old: re.Match[str]) -> str:
        return f"{old[1]}\n{texts[old[2]]}\n\n{old[3]}" if old[2] in texts else old[0]

    files = {page: BLOCK.sub(updated, (ROOT / page).read_text()) for page in PAGES}
    files[README] = _with_rows(files[README], report)
    if report.load > report.machine.cores:
        del files[README]  # it has no space for the warning that the other pages get
    if report.pauses is not None:
        files[LATENCY_PLOT] = _latency_plot(report.pauses)
    changed = [name for name, text in files.items() if name not in PAGES or text != (ROOT / name).read_text()]
    for name in changed:
        (ROOT / name).write_text(files[name])
    return changed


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

    Each section can be measured alone, so each table is followed by the conditions of their own run.
    """
    measured = f"Measured on {time.strftime('%Y-%m-%d')}"
    load = f"The load average before the run was {report.load:.1f}."
    ranges = f" Each range covers {report.rounds} rounds." if report.rounds > 1 else ""
    without_redis = f"{measured}. {load}"
    once = f"{measured} with Redis {redis_version()}. {load}"
    with_ranges = once + ranges
    machine = f"The machine: {report.machine}.\nAll servers and the load generator shared its cores."
    texts = {}
    # This block heads the page on performance. The table of faults names its own machine.
    if any(getattr(report, section) for section in SECTIONS):
        texts["machine"] = machine
    if report.headline:
        rows = [[name, *cells] for name, cells in _headline_rows(report).items()]
        table = _table(["load", "IronKV through the proxy", "Redis"], rows)
        texts["headline"] = f"{table}\n\n{with_ranges}"
    if report.reads:
        texts["reads"] = f"{_table(*read_modes.answers(report.reads))}\n\n{without_redis}"
    if report.ways:
        texts["cost"] = _cost(report)
        texts["applications"] = f"{_applications(report)}\n\n{_other_ways(report)}\n{with_ranges}"
        texts["recommended"] = _recommended(report)
        texts["durable_applications"] = _durable_applications(report)
    if report.durable:
        texts["durable"] = f"{_durable(report)}\n\n{with_ranges}"
    if report.jobs:
        texts["jobs"] = f"{_table(*job_queues.answers(report.jobs, _range))}\n\n{with_ranges}"
    if report.celery is not None:
        texts |= _celery(report.celery, once)
    if report.jitter:
        texts["jitter"] = f"{_table(*spare_followers.answers(report.jitter))}\n\n{without_redis}"
    if report.rates:
        texts["rates"] = f"{_table(*job_rates.answers(report.rates, _range))}\n\n{with_ranges}"
        texts["capacity"] = _capacity(report)
    if report.proxy is not None:
        short, reconnections = proxy_connections.answers(report.proxy, _range)
        texts["short_connections"] = f"{_table(*short)}\n\n{without_redis}{ranges}"
        texts["reconnections"] = f"{_table(*reconnections)}\n\n{without_redis}{ranges}"
    if report.memory:
        texts["memory"] = f"{_table(*data_sets.answers(data_sets.typical(report.memory)))}\n\n{once}"
        idle = {
            name: sizes
            for name, sizes in report.memory.items()
            if name not in data_sets.typical(report.memory)
        }
        texts["collections"] = f"{_table(*data_sets.answers(idle))}\n\n{once}"
    if report.pauses is not None:
        texts["pauses"] = f"{_table(*pauses.answers(report.pauses))}\n\n{once}"
    if report.failover is not None:
        texts["failover"] = f"{_table(*failover.answers(report.failover))}\n\n{without_redis}"
    if report.replay is not None:
        replay = report.replay
        texts["replay"] = (
            f"A node with a log of {replay.writes:,} SETs restarts in {replay.one_node_s:.1f} s."
        )
    if report.documents:
        texts["documents"] = (
            f"{_table(*json_documents.answers(report.documents), labels=0)}\n\n{without_redis}"
        )
    if report.search is not None:
        texts["search"] = f"{_table(*report.search.answers())}\n\n{without_redis}"
    if report.faults is not None:
        texts["faults"] = f"{_table(*report.faults.table(_range), labels=2)}\n\n{with_ranges}\n{machine}"
    if report.load > report.machine.cores:
        for name in texts.keys() - {"machine", "memory", "collections", "cost"}:
            texts[name] += f"\n\n{OVERLOADED}"
    return texts


def _headline_rows(report: Report) -> dict[str, list[str]]:
    return {
        name: [
            f"{_range(each, -1 if name == headline.BULLMQ else -2)} {headline.UNITS[name]}"
            for each in (rates.ironkv, rates.redis)
        ]
        for name, rates in report.headline.items()
    }


def _cost(report: Report) -> str:
    """Return the sentence with the one range that the documentation gives for the cost of IronKV."""
    ratios = (median(styles["plain"].cpu_to_redis(ways.PROXY)) for styles in report.ways.values())
    return (
        f"**A typical request costs the leader {_range(ratios, 0)} times as much CPU time as it costs "
        "Redis.** This compares three nodes behind the proxy with\none Redis with `appendfsync always`, "
        f"for eight application workloads from {ways.CLIENTS} clients that wait for each reply."
    )


def _celery(found: celery_jobs.CeleryFigures, conditions: str) -> dict[str, str]:
    """Return the table of real Celery, and the README's sentence on one worker. Both need RabbitMQ."""
    if not found.rabbitmq_version:
        return {}
    rates = found.rounds[celery_jobs.ONE_RATE]
    own, rabbit, redis = (
        _range([median(rates[name])], -1)
        for name in (celery_jobs.IRONKV, celery_jobs.RABBITMQ, celery_jobs.REDIS)
    )
    table = _table(*celery_jobs.answers(found, _range, with_previous=False))
    rounds = len(rates[celery_jobs.IRONKV])
    return {
        "celery": f"{table}\n\n{conditions} RabbitMQ had version {found.rabbitmq_version}. "
        f"Each range covers {rounds} rounds.",
        "worker": f"A single real Celery worker with two processes got {own} jobs a second, where it got "
        f"{rabbit} from three RabbitMQ nodes, and {redis} from one Redis.",
    }


def _capacity(report: Report) -> str:
    """Return the README's sentences on the highest rates that were sustained."""
    kinds = (job_rates.WITHOUT_RESULTS, job_rates.WITH_RESULTS)
    steps = [job_rates.highest(report.rates[kind]) for kind in kinds]
    rates = [f"{min(step.offered, fmean(step.ironkv.jobs_per_s)):,.0f}" for step in steps]
    own = _range((median(step.ironkv.core_percent) for step in steps), 0)
    total = _range((median(step.ironkv.total_percent) for step in steps), 0)
    other = _range((median(step.redis.core_percent) for step in steps), 0)
    typical = _range((median(step.ironkv.median_ms) for step in steps), 0)
    worst = max(median(step.ironkv.p99_ms) for step in steps)
    return (
        f"**Three nodes and a proxy on {report.machine.cores} shared cores sustained {rates[0]} Celery jobs "
        f"a second, or {rates[1]} with results**, in a replay of {job_rates.PROCESSES} workers.\n"
        f"The leader used {own} % of a core, and all four "
        f"processes together {total} %, where Redis used {other} %. "
        f"A `delay()` took {typical} ms, and 99 % took at most {worst:.0f} ms."
    )


def _applications(report: Report) -> str:
    heads = [
        "workload",
        "leader, µs",
        "proxy, µs",
        "Redis, µs",
        "leader ÷ Redis",
        "leader when multiplexed, µs",
    ]
    rows = []
    for name, styles in report.ways.items():
        plain = styles["plain"]
        samples = plain.samples[ways.PROXY]
        columns = (
            [sample.leader_us for sample in samples],
            [sample.proxy_us for sample in samples],
            plain.redis_us,
            plain.cpu_to_redis(ways.PROXY),
            [sample.leader_us for sample in styles["multiplexed"].samples[ways.PROXY]],
        )
        rows.append([name, *(_range(each, 0) for each in columns)])
    return _table(heads, rows)


def _other_ways(report: Report) -> str:
    proxy = _range(ways.mean_to_direct(report.ways, "plain", ways.PROXY), 1)
    follower = _range(ways.mean_to_direct(report.ways, "plain", ways.FOLLOWER), 1)
    return (
        f"Compared with a client that connects to the leader itself, a client of the proxy costs the leader "
        f"{proxy} times as much CPU time on average,\nand a client of a follower {follower} times."
    )


def _durable_applications(report: Report) -> str:
    percents = [100 * each for each in ways.mean_rate(report.ways, "plain")]
    return (
        f"Through the proxy, the eight applications above reach on average {_range(percents, 0)} % "
        "of the throughput of this replicated Redis."
    )


def _durable(report: Report) -> str:
    rows = [
        [str(clients), _range(rates.ironkv, -2), _range(rates.redis, -2), _range(rates.ratios)]
        for clients, rates in report.durable.items()
    ]
    return _table(["connections", "IronKV, SET/s", "Redis with WAITAOF, SET/s", "ratio"], rows)


def _recommended(report: Report) -> str:
    """Return the table of comparison.md."""
    heads = ["use", "leader's CPU time ÷ that of one Redis", "throughput ÷ that of Redis with WAITAOF"]
    rows = []
    for use, name in RECOMMENDED.items():
        costs = report.ways[name]["plain"]
        rows.append([use, _range(costs.cpu_to_redis(ways.PROXY), 0), _range(costs.to_redis(ways.PROXY), 1)])
    return _table(heads, rows)


def readme_rows(report: Report) -> dict[str, list[str]]:
    """Return the cells for IronKV and Redis by label, for each row whose figures the report has."""
    rows = _headline_rows(report)
    if report.memory:
        rows[f"memory for a {MEMORY_ROW}"] = [f"{size:,.0f} bytes" for size in report.memory[MEMORY_ROW]]
    return rows


def _with_rows(readme: str, report: Report) -> str:
    for label, cells in readme_rows(report).items():
        readme = re.sub(rf"(?m)^\| {re.escape(label)} \|.*", f"| {' | '.join([label, *cells])} |", readme)
    if report.headline:
        machine = report.machine
        readme = re.sub(
            r"(?<=shared )\d+ cores of .*?(?=\. )", f"{machine.cores} cores of {machine.cpu}", readme
        )
    return readme


def _range(values: Iterable[float], digits: int = 2) -> str:
    """Return the lowest and the highest value, rounded to `digits` after the point."""
    ordered = sorted(values)
    low, high = (f"{round(each, digits):,.{max(digits, 0)}f}" for each in (ordered[0], ordered[-1]))
    return low if low == high else f"{low} to {high}"


def _table(heads: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    """Return a table in Markdown. The first `labels` columns hold text, and the others figures."""
    head, *body = (f"| {' | '.join(row)} |" for row in (heads, *rows))
    return "\n".join([head, "|" + "---|" * labels + "---:|" * (len(heads) - labels), *body])
