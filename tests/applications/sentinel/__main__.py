"""Run Celery, RQ and BullMQ through three faults of the primary, on IronKV and on Redis with Sentinel.

docs/under-faults.md describes the runs. The exit status is 1 if an application has noticed more
than a pause on IronKV, or if a run was not possible, and 2 if a program is missing. This needs root.
"""

import argparse
import json
import shutil
import sys
import tempfile
import time
import traceback
from collections import deque
from concurrent.futures import FIRST_COMPLETED, Future, wait
from pathlib import Path

from tests.applications import preparation
from tests.applications.load import Counts
from tests.applications.sentinel import report, trial
from tests.applications.sentinel.setups import MIN_REPLICAS, SETUPS
from tests.applications.sentinel.trial import CUT, FAULTS, LOADS, Plan, Result


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.applications.sentinel", description=__doc__)
    add = parser.add_argument
    add("--faults", nargs="+", choices=FAULTS, default=[*FAULTS], help="(all)")
    add("--setups", nargs="+", choices=SETUPS, default=[*SETUPS], help="(all)")
    add("--runs", type=int, default=3, metavar="N", help="runs of each fault on each setup (3)")
    add("--parallel", type=int, default=1, metavar="N", help="runs at a time, each in its own network (1)")
    add("--results", type=Path, metavar="DIR", help="keeps each run; a run that is there is not repeated")
    add("--write", action="store_true", help="write the tables into the documentation and the README")
    asked = parser.parse_args()
    if min(asked.runs, asked.parallel) < 1:
        parser.error("--runs and --parallel must be at least 1")
    if asked.write and ({*asked.faults} != {*FAULTS} or {*asked.setups} != {*SETUPS}):
        parser.error("the tables of the documentation need all cells: omit --faults and --setups")
    return asked


def main() -> int:
    asked = _arguments()
    preparation.exit_unless_ready(LOADS.values(), needs_network=True, needs_compiler=False)
    directory = (asked.results or Path(tempfile.mkdtemp(prefix="ironkv-sentinel-"))).absolute()
    plans = [
        Plan(fault, setup, number)
        for number in range(1, asked.runs + 1)
        for fault in asked.faults
        for setup in asked.setups
        if setup != MIN_REPLICAS or fault == CUT  # in the other faults, that setting only adds errors
    ]
    _measure([plan for plan in plans if not _file(directory, plan).exists()], directory, asked.parallel)
    results = [_read(_file(directory, plan)) for plan in plans if _file(directory, plan).exists()]
    print(f"\n{report.tables(results)}\n")
    problems = report.problems(results)
    if len(results) < len(plans):
        problems.append(f"runs that were not possible: {len(plans) - len(results)}")
    elif asked.write:
        report.write_pages(results)
    if problems:
        print(*(f"✗ {each}" for each in problems), f"The logs are in {directory}", sep="\n")
        return 1
    if not asked.results:
        shutil.rmtree(directory)
    print("✓ all runs are complete, and no application has noticed more than a pause on IronKV")
    return 0


def _measure(plans: list[Plan], directory: Path, parallel: int) -> None:
    """Store the result of each run as soon as it is complete."""
    print(f"{time.strftime('%T')} runs to do: {len(plans)}, each of which takes 1 to 3 minutes", flush=True)
    waiting = deque(plans)
    running: dict[Future[Result], Plan] = {}
    with preparation.trial_processes(parallel) as processes:
        while waiting or running:
            # The pool would start the runs in its own queue even after Ctrl-C.
            while waiting and len(running) < parallel:
                plan = waiting.popleft()
                shutil.rmtree(directory / str(plan), ignore_errors=True)
                running[processes.submit(trial.run, plan, directory / str(plan))] = plan
            for run in wait(running, return_when=FIRST_COMPLETED).done:
                plan = running.pop(run)
                try:
                    _file(directory, plan).write_text(json.dumps(run.result()))
                except Exception:
                    traceback.print_exc()
                    print(f"✗ {plan} could not be run. Its logs are in {directory / str(plan)}", flush=True)
                else:
                    print(f"{time.strftime('%T')} {plan} is complete", flush=True)


def _file(directory: Path, plan: Plan) -> Path:
    return directory / f"{plan}.json"


def _read(file: Path) -> Result:
    plan, counts, *conditions = json.loads(file.read_text())
    return Result(Plan(*plan), {name: Counts(*fields) for name, fields in counts.items()}, *conditions)


if __name__ == "__main__":
    sys.exit(main())
