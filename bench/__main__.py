"""Command line of `tools/bench`."""

import argparse
import re
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from bench import (
    busy,
    celery_jobs,
    client_counts,
    commands,
    connections,
    cost,
    data_sets,
    durable,
    failover,
    headline,
    history,
    job_queues,
    job_rates,
    join_under_load,
    json_documents,
    key_sizes,
    overload,
    pauses,
    proxy_connections,
    queue_sizes,
    queue_watch,
    read_modes,
    regression,
    restart,
    search,
    spare_followers,
    summary,
    ways,
    workloads,
)
from bench.machine import IN_MEMORY, describe, disk_directory
from bench.report import Report
from ironkv.storage.disk_space import filesystem
lazy from bench.faults import trials  # imports redis-py, which only the tests install

SECTIONS = (
    "regression", "headline", "reads", "workloads", "ways", "durable", "jobs", "rates", "proxy", "memory",
    "pauses", "commands", "sizes", "cost", "failover", "join", "replay", "connections", "json", "documents",
    "search", "limits", "busy", "queues", "faults", "celery", "jitter",
)  # fmt: skip
NOT_IN_ALL = frozenset({"jobs", "celery", "faults"})
"""Sections that need the packages of the tests, and so are not a part of `all`."""


def main(arguments: Sequence[str]) -> int:
    parser = _parser()
    options = parser.parse_args(arguments)
    unknown = set(options.sections) - {*SECTIONS, "all", "docs"}
    if unknown:
        parser.error(f"no such section: {', '.join(sorted(unknown))}")
    if "docs" in options.sections and options.only:
        parser.error("the tables of the documentation need all rows: omit --only")
    if "docs" in options.sections and options.clients != ways.CLIENTS:
        parser.error(f"the tables of the documentation are for {ways.CLIENTS} clients: omit --clients")
    if options.plant < 0:
        parser.error("--plant must not be negative")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that all servers are stopped
    log = _narrator()
    parent = disk_directory(options.data_dir)
    out: Path = options.out
    out.mkdir(parents=True, exist_ok=True)
    if filesystem(parent) in IN_MEMORY:
        log(f"! {parent} is in memory, where fsync costs nothing: the results mean little")
    report = Report(describe(parent), options.rounds or (1 if options.quick else 3), options.quick)
    log(f"{report.machine}")
    log(f"data in {parent} ({report.machine.filesystem})")
    wanted = set(options.sections)
    if "all" in wanted:
        wanted |= set(SECTIONS) - NOT_IN_ALL
    if options.sections == ["docs"]:
        wanted = set(summary.SECTIONS)
    for section in (s for s in SECTIONS if s in wanted):
        log(f"== {section}")
        _measure(section, report, parent, options, log)
        report.write_json(out / "bench.json")
    if "docs" in options.sections:
        log(f"updated: {', '.join(summary.update(report))}")
    text = report.text()
    (out / "bench.md").write_text(text + "\n")
    print(f"\n{text}\n\nwritten: {out}/bench.json, bench.md")
    return 1 if report.failures() else 0


def _measure(
    section: str, report: Report, parent: Path, options: argparse.Namespace, log: Callable[[str], None]
) -> None:
    def is_wanted(name: str) -> bool:
        return re.search(options.only, name, re.IGNORECASE) is not None

    quick = report.quick
    match section:
        case "regression":
            pairs = regression.QUICK_PAIRS if quick else regression.PAIRS
            report.regression = regression.measure(
                parent, options.against, pairs, options.plant, is_wanted, log
            )
        case "queues":
            report.queues = queue_watch.measure(
                parent, 100_000 if quick else 1_000_000, 10 if quick else 60, log
            )
            report.queues += queue_sizes.measure(parent, 40_000 if quick else 200_000, log)
        case "headline":
            report.headline = headline.measure(parent, report.rounds, 4_000 if quick else 60_000, log)
        case "reads":
            report.reads = read_modes.measure(parent, report.rounds, 4_000 if quick else 30_000, log)
        case "workloads":
            report.workloads = workloads.measure(
                parent, report.rounds, 1_600 if quick else 6_400, is_wanted, log
            )
        case "ways":
            report.ways = ways.measure(
                parent, report.rounds, 1_600 if quick else 3_200, options.clients, is_wanted, log
            )
        case "durable":
            report.durable = durable.measure(parent, report.rounds, 2_000 if quick else 20_000, log)
        case "jobs":
            report.jobs = job_queues.measure(parent, report.rounds, 10 if quick else 100, log)
        case "celery":
            report.celery = celery_jobs.measure(parent, 2 * report.rounds, 100 if quick else 300, log)
        case "jitter":
            report.jitter = spare_followers.measure(parent, 300 if quick else 2_000, is_wanted, log)
        case "rates":
            report.rates = job_rates.measure(parent, report.rounds, 1.0 if quick else 5.0, log)
        case "proxy":
            report.proxy = proxy_connections.measure(parent, report.rounds, 200 if quick else 2_000, log)
        case "memory":
            report.memory = data_sets.measure(parent, 0.1 if quick else 1.0, is_wanted, log)
        case "pauses":
            keys, seconds = (20_000, 2) if quick else (1_000_000, 8)
            report.pauses = pauses.measure(parent, report.rounds, keys, seconds, log)
        case "commands":
            report.commands = commands.measure(parent, report.rounds, is_wanted, log)
        case "sizes":
            report.key_sizes = key_sizes.measure(parent, report.rounds, is_wanted, log)
            report.client_counts = client_counts.measure(parent, report.rounds, is_wanted, log)
        case "cost":
            report.cost = cost.measure(parent, 1 if quick else 5, 0.2 if quick else 1.0, log)
        case "failover":
            tries = failover.Tries(3, 3, 3) if quick else failover.Tries(20, 5, 10)
            report.failover = failover.measure(parent, tries, log)
        case "join":
            keys, joins, beside_s = (5_000, 1, 0.5) if quick else (500_000, 3, 4.0)
            report.growth = join_under_load.measure(parent, keys, joins, beside_s, log)
        case "replay":
            report.replay = restart.measure(parent, 100_000 if quick else 1_000_000, log)
        case "connections":
            report.connections = connections.measure(parent, [1_000] if quick else [1_000, 10_000], log)
        case "json":
            report.json = json_documents.measure(parent, quick, log)
        case "documents":
            report.documents = json_documents.measure_sizes(parent, quick)
        case "search":
            report.search = search.measure(parent, 10_000 if quick else 100_000, is_wanted, log)
        case "limits":
            report.limits = overload.measure(parent, report.rounds, quick, log)
        case "busy":
            report.busy = busy.measure(parent, report.rounds, log)
        case "faults":
            report.faults = trials.measure(parent, report.rounds, log)


def _narrator() -> Callable[[str], None]:
    began = time.monotonic()

    def log(line: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - began), 60)
        print(f"{minutes:2}:{seconds:02}  {line}", file=sys.stderr, flush=True)

    return log


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="tools/bench",
        description="Compare IronKV with redis-server and with its previous version, in about an hour."
        " The exit status is 1 after an error or a lost write, or if the section regression finds that this"
        " tree costs more than the previous version. Goals that are not reached fail nothing.",
    )
    parser.add_argument(
        "sections",
        nargs="*",
        default=["all"],
        metavar="SECTION",
        help=f"{', '.join(SECTIONS)}, all. all omits jobs, celery and faults, and faults needs root. "
        "docs updates the figures in the documentation: "
        "all but those of faults, or those of the sections that are named with it",
    )
    parser.add_argument("--quick", action="store_true", help="rough results in a few minutes")
    parser.add_argument(
        "--only", default="", metavar="REGEX", help="names of workloads, data sets, commands or crowds"
    )
    parser.add_argument(
        "--clients",
        type=int,
        default=ways.CLIENTS,
        metavar="N",
        help=f"plain clients of ways ({ways.CLIENTS})",
    )
    parser.add_argument(
        "--rounds", type=int, help="rounds of which the median is reported (3); not for regression"
    )
    parser.add_argument(
        "--against",
        default=history.PREVIOUS_COMMIT,
        metavar="COMMIT",
        help="commit that regression compares with (that of the previous version)",
    )
    parser.add_argument(
        "--plant",
        type=float,
        default=0,
        metavar="PERCENT",
        help="let this tree waste so much CPU time in regression, to show that the verdict can fail",
    )
    parser.add_argument(
        "--out", type=Path, default=Path("bench-results"), help="directory for the results (bench-results/)"
    )
    parser.add_argument("--data-dir", type=Path, help="directory for the servers' data, on a real disk")
    return parser


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
