"""An upgrade under load, and then an hour with every feature on, beside kills, freezes and full disks.

A further client sends careless requests meanwhile, and then for ten minutes without faults, in
which it must cause no election. The run needs Linux, the right to mount file systems, and the history of the
repository. SIGUSR1 ends it early, and the final checks still follow.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import sys
import time
import traceback
from collections import Counter
from pathlib import Path

import pytest

from bench.machine import ROOT
from tests.long_run import growth, plot
from tests.long_run.attacks import ATTACKS, Attack
from tests.long_run.containers import NoContainer
from tests.long_run.deployment import CannotRun
from tests.long_run.recording import (
    ATTACK,
    COMPLETE,
    FAULT,
    FAULTS_END,
    MOVE,
    NOTE,
    SAMPLES,
    VIOLATION,
    Recorder,
    Recording,
)
from tests.long_run.run import LongRun

NOT_RUN = 77


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.long_run", description=__doc__)
    parser.add_argument("--shards", action="store_true", help="with two shards and moves, without indexes")
    parser.add_argument("--containers", action="store_true", help="limit memory by cgroups, not by ulimit")
    parser.add_argument("--minutes", type=float, default=60.0, help="of faults, after the upgrade (60)")
    parser.add_argument("--quiet-minutes", type=float, default=10.0, help="without faults, at the end (10)")
    names = {"nargs": "*", "choices": ATTACKS, "metavar": "ATTACK"}
    parser.add_argument("--only", **names, help="send only these attacks, or none (see attacks.py)")
    parser.add_argument("--without", **names, help="leave out these attacks")
    parser.add_argument(
        "--rate", type=float, default=10.0, help="writes a second, each with two or three reads (10)"
    )
    parser.add_argument("--keys", type=int, default=40, help="of each type, for each of four clients (40)")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="of the faults and the requests")
    parser.add_argument("--into", type=Path, help="new folder for the recording (below build/long-run)")
    parser.add_argument("--report", type=Path, metavar="FOLDER", help="only judge and draw this recording")
    return parser


def _chosen_attacks(options: argparse.Namespace) -> list[Attack]:
    names = ATTACKS if options.only is None else options.only
    return [ATTACKS[name] for name in names if name not in (options.without or ())]


def _record(directory: Path, options: argparse.Namespace) -> None:
    """Make a run. Raises CannotRun, or pytest's Skipped if disks cannot be mounted."""
    directory.mkdir(parents=True)
    recorder = Recorder(directory)
    form = "Two shards" if options.shards else "Three nodes"
    form += " in containers" if options.containers else ""
    options.attacks = _chosen_attacks(options)
    names = [attack.name for attack in options.attacks]
    text = f"{form}, {options.rate:g} writes a second, {len(names)} attacks, seed {options.seed}"
    recorder.event(NOTE, text, attacks=names)
    with contextlib.ExitStack() as stack:
        run = LongRun(stack, recorder, options)
        signal.signal(signal.SIGUSR1, lambda *_: run.cut_short.set())
        try:
            run.run()
        except (CannotRun, NoContainer):
            raise
        except Exception:
            recorder.violation(f"the run cannot go on: {traceback.format_exc()}")
        run.check_logs()
        if recorder.violations:
            run.deployment.keep_data()


def _report_attacks(recording: Recording) -> None:
    """Print how often each attack was sent to its end. Faults and a full memory interrupt some."""
    quiet_from = recording.time_of(FAULTS_END)
    print(f"{'attack':36} begun  complete  without faults  longest")
    for name in recording.events[0].get("attacks", ()):
        begun = [event for event in recording.of_kind(ATTACK) if event["text"] == name]
        complete = [event for event in begun if event["obstacle"] is None]
        quiet = sum(event["began"] >= quiet_from for event in complete)
        longest_s = max((event["at"] - event["began"] for event in begun), default=0)
        print(f"{name:36} {len(begun):5}  {len(complete):8}  {quiet:14}  {longest_s:5.0f} s")


def _report(directory: Path) -> bool:
    """Print the results of a recording, draw it, and return whether it has passed."""
    if not (directory / SAMPLES).exists():
        print(f"✗ the run has ended before its first sample: see {directory}")
        return False
    recording = Recording.read(directory)
    (directory / "plot.svg").write_text(plot.draw(recording))
    problems = [event["text"].strip().splitlines()[0][:200] for event in recording.of_kind(VIOLATION)]
    if not recording.has_reached(COMPLETE):
        problems.append("the run has not come to its end")
    faults = Counter(event["family"] for event in recording.of_kind(FAULT))
    print(f"\nfaults: {dict(faults)}; moves: {len(recording.of_kind(MOVE))}")
    print(f"requests: {recording.samples[-1]['counts']}")
    _report_attacks(recording)
    if growth.is_long_enough(recording):
        print("from the third quarter (90th percentile) to the last one (median):")
        trends = growth.trends(recording)
        if unjudged := recording.samples[-1]["programs"].keys() - {trend.program for trend in trends}:
            names = ", ".join(sorted(unjudged))
            problems.append(f"too few samples lie between the attacks to judge the growth of {names}")
        for trend in trends:
            print(f"  {trend}")
            if trend.is_growth:
                problems.append(f"growth: {trend}")
    else:
        print(f"growth is not judged in a run of less than {growth.DURATION_MIN_S // 60} minutes")
    print(f"the recording, the logs and plot.svg are in {directory}")
    for problem in problems:
        print(f"✗ {problem}")
    if not problems:
        print("✓ no violation")
    return not problems


def main() -> int:
    options = _parser().parse_args()
    directory = options.report
    if directory is None:
        name = f"{'shards' if options.shards else 'plain'}-{time.strftime('%Y%m%d-%H%M%S')}"
        directory = (options.into or ROOT / "build" / "long-run" / name).absolute()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the disks are unmounted
        try:
            _record(directory, options)
        except (CannotRun, NoContainer, pytest.skip.Exception) as error:
            print(f"NOT RUN: {error}")
            return NOT_RUN
    return 0 if _report(directory) else 1


if __name__ == "__main__":
    sys.exit(main())
