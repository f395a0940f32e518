"""Upgrades and a rollback, and an ordinary month in one hour, in which any error of a client fails the run.

Outages, slow and full disks, and careless requests follow. They may cause errors, but must lose no write. The
run needs Linux, iptables, a C compiler, the rights to mount file systems and to make control groups and
network namespaces, and the history of the repository. SIGUSR1 stops it early, and the final checks follow.
"""

import argparse
import contextlib
import signal
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from random import Random

import pytest

from bench.machine import ROOT
from ironkv.system.open_files import raise_open_files_limit
from tests.chaos.network import NotAllowed
from tests.long_run import growth, plot
from tests.long_run.attacks import ATTACKS
from tests.long_run.containers import NoContainer
from tests.long_run.control import run_control
from tests.long_run.crowds import CROWD
from tests.long_run.deployment import CannotRun
from tests.long_run.recording import (
    COMPLETE,
    FAULT,
    MOVE,
    NOTE,
    VIOLATION,
    Recorder,
    Recording,
)
from tests.long_run.run import OrdinaryRun, ShardedRun
from tests.programs import NODE

NOT_RUN = 77
FULL = {"minutes": 60.0, "backlog": 100_000, "outage_minutes": 8.0, "long_outage": 180.0}
DAILY = {"minutes": 10.0, "backlog": 12_000, "outage_minutes": 1.0, "long_outage": 30.0}
"""Defaults of the shorter run for daily use."""
DAILY_CARELESS = 2
"""Number of careless requests that the daily run draws by its seed. All of them would take ten minutes."""


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.long_run", description=__doc__)
    form = parser.add_mutually_exclusive_group()
    form.add_argument("--cache", action="store_true", help="with allkeys-lru, and a cache beside the queues")
    form.add_argument("--shards", action="store_true", help="with two shards and moves, without the month")
    parser.add_argument("--redis", action="store_true", help="the control: only the clients, against Redis")
    parser.add_argument("--no-upgrade", action="store_true", help="stay on the previous version")
    parser.add_argument("--daily", action="store_true", help="all phases, shortened to about 20 minutes")
    parser.add_argument("--minutes", type=float, help="of the ordinary month, at least (60)")
    parser.add_argument("--backlog", type=int, help="jobs of each queue (100000)")
    parser.add_argument("--outage-minutes", type=float, help="of faults (8; with --shards, 60)")
    parser.add_argument("--long-outage", type=float, metavar="SECONDS", help="without a majority (180)")
    parser.add_argument("--crowd", type=int, default=CROWD, help="subscribers and blocked readers (3500)")
    parser.add_argument(
        "--careless",
        nargs="*",
        choices=ATTACKS,
        default=[*ATTACKS],
        metavar="CASE",
        help="of attacks.py (all)",
    )
    parser.add_argument("--rate", type=float, default=10.0, help="writes a second with exact replies (10)")
    parser.add_argument("--keys", type=int, default=40, help="of each type, for each of four clients (40)")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="of the faults and the requests")
    parser.add_argument("--into", type=Path, help="new folder for the recording (below build/long-run)")
    parser.add_argument("--report", type=Path, metavar="FOLDER", help="only judge and draw this recording")
    return parser


def _options() -> argparse.Namespace:
    parser = _parser()
    given = parser.parse_args()
    defaults = DAILY if given.daily else FULL
    parser.set_defaults(**defaults)
    if given.daily:
        parser.set_defaults(careless=Random(given.seed).sample([*ATTACKS], DAILY_CARELESS))
    if given.shards:  # this form has outages in place of the month
        parser.set_defaults(outage_minutes=defaults["minutes"])
    return parser.parse_args()


def _form(options: argparse.Namespace) -> str:
    if options.redis:
        return "redis"
    if options.shards:
        return "shards"
    return "cache" if options.cache else "queues"


def _record(directory: Path, options: argparse.Namespace) -> None:
    """Make a run. Raises CannotRun, NoContainer, NotAllowed, or pytest's Skipped if a program is missing."""
    if not options.shards:
        NODE.require()
    directory.mkdir(parents=True)
    recorder = Recorder(directory)
    recorder.event(NOTE, f"form: {_form(options)}, seed {options.seed}", is_steady=options.shards)
    cut_short = threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: cut_short.set())
    with contextlib.ExitStack() as stack:
        if options.redis:
            run_control(recorder, options, cut_short)
        elif options.shards:
            ShardedRun(stack, recorder, options, cut_short).run()
        else:
            OrdinaryRun(stack, recorder, options, cut_short).run()


def _report_growth(recording: Recording) -> list[str]:
    """Print the trends of a recording, and return its problems."""
    if not growth.is_long_enough(recording):
        print(f"growth is not judged in less than {growth.DURATION_MIN_S // 60} minutes of outages")
        return []
    print("from the third quarter (90th percentile) to the last one (median):")
    trends = growth.trends(recording)
    for trend in trends:
        print(f"  {trend}")
    problems = [f"growth: {trend}" for trend in trends if trend.is_growth]
    if unjudged := recording.samples[-1]["programs"].keys() - {trend.program for trend in trends}:
        problems.append(f"too few samples to judge the growth of {', '.join(sorted(unjudged))}")
    return problems


def _report(directory: Path) -> bool:
    """Print the results of a recording, draw it, and return whether it has passed."""
    recording = Recording.read(directory)
    problems = [event["text"].strip().splitlines()[0][:200] for event in recording.of_kind(VIOLATION)]
    if not recording.has_reached(COMPLETE):
        problems.append("the run has not come to its end")
    faults = Counter(event["family"] for event in recording.of_kind(FAULT))
    print(f"\noperations and faults: {dict(faults)}; moves: {len(recording.of_kind(MOVE))}")
    errors = Counter(event["is_strict"] for event in recording.events if "error" in event)
    print(f"errors of clients: {errors[True]} while none is allowed, {errors[False]} in other phases")
    if recording.samples:
        (directory / "plot.svg").write_text(plot.draw(recording))
        if recording.events[0]["is_steady"]:
            problems += _report_growth(recording)
    print(f"the recording and the logs are in {directory}")
    for problem in problems:
        print(f"✗ {problem}")
    if not problems:
        print("✓ no violation")
    return not problems


def main() -> int:
    options = _options()
    raise_open_files_limit(2 * options.crowd)
    directory = options.report
    if directory is None:
        name = f"{_form(options)}-{time.strftime('%Y%m%d-%H%M%S')}"
        directory = (options.into or ROOT / "build" / "long-run" / name).absolute()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the disks are unmounted
        try:
            _record(directory, options)
        except (CannotRun, NoContainer, NotAllowed, pytest.skip.Exception) as error:
            print(f"NOT RUN: {error}")
            return NOT_RUN
    return 0 if _report(directory) else 1


if __name__ == "__main__":
    sys.exit(main())
