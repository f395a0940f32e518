"""Run every application through every fault, on IronKV and on Redis, and judge each cell.

docs/under-faults.md has the rules. The exit status is 1 if a cell is red or a fault
could not be run, and 2 if a program is missing. The faults of the network, and the backlogs
that fill a disk, a container or a machine, need root.
"""

import argparse
import json
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

from tests.applications import backlog, catalog, preparation, report, restarts, trial
from tests.applications.backlog_trial import Drained
from tests.applications.catalog import ROOT
from tests.applications.faults import FAULTS
from tests.applications.load import Counts
from tests.applications.trial import Outcome, Plan
from tests.applications.verdict import BYSTANDER, Row
from tests.applications.workloads import GUIDE, SETTINGS, WORKLOADS

COMMAND: Final = "python -m tests.applications.table"
PAGE: Final = ROOT / "docs" / "under-faults.md"


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
    add = parser.add_argument
    applications = [*dict.fromkeys([*WORKLOADS, *backlog.LIBRARIES, restarts.SOCKET_LOOP])]
    faults = [*FAULTS, *backlog.FAULTS, *restarts.FAULTS]
    add("--applications", nargs="+", choices=applications, default=applications, help="(all)")
    add(
        "--faults",
        nargs="+",
        choices=faults,
        default=faults,
        help="in this order, but backlogs and workers last (all)",
    )
    add("--settings", nargs="+", choices=SETTINGS, default=SETTINGS, help="(both)")
    add("--seed", type=int, default=int(time.time()), help="draws the durations, and the sizes of the jobs")
    add("--seconds", type=float, help="duration of each fault (drawn from 15 to 70)")
    add("--restarts", type=int, default=0, help="number of a worker's faults in each cell (5 to 5,000)")
    add("--programs", type=Path, metavar="DIR", help="bin/ of a virtual environment with another version")
    add("--results", type=Path, metavar="DIR", help="keeps each row; a fault that has a row there is skipped")
    add("--write", type=Path, nargs="?", const=PAGE, metavar="FILE", help=f"write the table ({PAGE.name})")
    asked = parser.parse_args()
    if asked.programs and not (asked.programs / "python").exists():
        parser.error(f"--programs: there is no {asked.programs / 'python'}")
    return asked


def main() -> int:
    asked = _arguments()
    # The backlogs and the faults of workers have their own libraries, and only they run Sidekiq, arq and SAQ.
    fillings = [
        (each, name) for each in asked.faults for name in asked.applications if backlog.has_cell(each, name)
    ]
    of_workers = [
        (each, name) for each in asked.faults for name in asked.applications if restarts.has_cell(each, name)
    ]
    asked.applications = [name for name in asked.applications if name in WORKLOADS]
    asked.faults = [each for each in asked.faults if each in FAULTS and asked.applications]
    if not (fillings or of_workers or asked.faults):
        sys.exit("✗ none of these applications runs through these faults")
    preparation.exit_unless_ready(
        [WORKLOADS[name] for name in asked.applications],
        needs_network=any(FAULTS[name].needs_network for name in asked.faults),
        needs_compiler=True,
    )
    results = (asked.results or Path(tempfile.mkdtemp(prefix="ironkv-applications-"))).absolute()
    python = str(asked.programs.absolute() / "python") if asked.programs else sys.executable
    cells = [(name, settings) for name in asked.applications for settings in asked.settings]
    rows = {}
    for place, fault in enumerate(asked.faults, 1):
        duration_s = asked.seconds or Random(f"{asked.seed} {fault}").randint(*FAULTS[fault].duration_s)
        plan = Plan(fault, cells, asked.seed, duration_s, python)
        file = results / f"{fault}.json"
        try:
            if not file.exists():
                row = _run_row(plan, results / fault, f"[{place}/{len(asked.faults)}] {fault}")
                file.write_text(json.dumps(row))
        except Exception:
            traceback.print_exc()
            print(f"✗ {fault} could not be run. Its logs are in {results / fault}", flush=True)
            continue
        rows[fault] = _read_row(file)
        _print_row(rows[fault], results / fault)
    drain = partial(backlog.run, python=python)
    drained = _run_cells(fillings, results, drain, Drained, lambda _, __, ours, ___: ours.is_green)
    restart = partial(restarts.run, python=python, restarts=asked.restarts)
    tallies = _run_cells(of_workers, results, restart, restarts.Tally, restarts.is_green)
    if asked.write and rows:
        _write_page(asked.write, [rows[fault] for fault in FAULTS if fault in rows])
    if asked.write and drained:
        backlog.write_block(asked.write, drained)
    if asked.write and tallies:
        restarts.write_block(asked.write, tallies)
    if asked.write == PAGE:
        restarts.write_readme_row(ROOT / "README.md", tallies)
    red = sum(len(row.problems()) for row in rows.values())
    red += sum(not ironkv.is_green for ironkv, _ in drained.values())
    red += sum(not restarts.is_green(*cell, *both) for cell, both in tallies.items())
    not_run = len(asked.faults) - len(rows) + len(fillings) - len(drained) + len(of_workers) - len(tallies)
    if red or not_run:
        print(f"✗ red cells: {red}; faults that could not be run: {not_run}")
        return 1
    if not asked.results:
        shutil.rmtree(results)
    print("✓ all cells are green")
    return 0


def _run_row(plan: Plan, logs: Path, title: str) -> Row:
    """Run both trials at the same time, each in a process of its own, which may enter a network namespace."""
    shutil.rmtree(logs, ignore_errors=True)
    code = "import ironkv; print('IronKV', ironkv.__version__)"
    version = subprocess.check_output([plan.python, "-I", "-c", code], text=True).strip()
    with preparation.trial_processes(2) as processes:
        trials = [
            processes.submit(
                trial.run, plan, logs / store, on_redis=store == "Redis", say=partial(_say, title, store)
            )
            for store in ("IronKV", "Redis")
        ]
        return Row(plan, version, *(each.result() for each in trials))


def _run_cells[T](
    cells: list[tuple[str, str]],
    results: Path,
    run: Callable[..., T],
    outcome: Callable[..., T],
    is_green: Callable[[str, str, T, T], bool],
) -> dict[tuple[str, str], tuple[T, T]]:
    """Run each pair of a fault and a library on both stores. Leave out those that could not be run.

    The outcome on Redis is None if Redis has no such fault.
    """
    if any(library not in (*WORKLOADS, restarts.SOCKET_LOOP) for _, library in cells):
        catalog.install()
    found = {}
    for fault, library in cells:
        logs = results / f"{fault}-{library}"
        file = logs.with_suffix(".json")
        try:
            if not file.exists():
                shutil.rmtree(logs, ignore_errors=True)
                with preparation.trial_processes(2) as processes:
                    trials = [
                        processes.submit(run, fault, library, logs / store, on_redis=store == "Redis")
                        for store in ("IronKV", "Redis")
                    ]
                    file.write_text(json.dumps([each.result() for each in trials]))
        except Exception:
            traceback.print_exc()
            print(f"✗ {fault} could not be run with {library}. Its logs are in {logs}", flush=True)
            continue
        ironkv, redis = (each and outcome(*each) for each in json.loads(file.read_text()))
        found[fault, library] = ironkv, redis
        mark = "✓" if is_green(fault, library, ironkv, redis) else "✗"
        print(f"{mark} {fault}: {library:9} IronKV {ironkv!s:45} Redis {redis or '–'}", flush=True)
    return found


def _say(title: str, store: str, text: str) -> None:
    print(f"{time.strftime('%T')} {title}, {store}: {text}\n", end="", flush=True)  # in one write


def _read_row(file: Path) -> Row:
    def outcome(counts: dict[str, list[Any]], slow_share: float | None) -> Outcome:
        return Outcome({name: Counts(*fields) for name, fields in counts.items()}, slow_share)

    (fault, cells, *rest), version, ironkv, redis = json.loads(file.read_text())
    return Row(Plan(fault, [*map(tuple, cells)], *rest), version, outcome(*ironkv), outcome(*redis))


def _print_row(row: Row, logs: Path) -> None:
    problems = row.problems()
    print(f"{FAULTS[row.plan.fault].title}, {row.plan.duration_s:g} s")
    for application, settings in row.plan.cells:
        name = f"{application}-{settings}"
        ironkv, redis = (
            ", ".join([f"{each.accepted} jobs", *report.harms_of(each), *report.disturbance_of(each)])
            for each in (row.ironkv.counts[name], row.redis.counts[name])
        )
        print(f"  {'✗' if name in problems else '✓'} {name:24} IronKV {ironkv:55} Redis {redis}")
        if name in problems:
            print(f"      {'; '.join(problems[name])}\n      {_command(row.plan, application, settings)}")
    if row.ironkv.slow_share is not None:
        mark = "✗" if BYSTANDER in problems else "✓"
        print(f"  {mark} {BYSTANDER} spends {row.ironkv.slow_share:.1%} of its time in slow writes")
        if BYSTANDER in problems:
            print(f"      {_command(row.plan, 'Celery-results', GUIDE)}")
    if problems:
        print(f"  the logs are in {logs}")
    sys.stdout.flush()


def _command(plan: Plan, application: str, settings: str) -> str:
    """Return the command that repeats one cell."""
    words = f"--faults {plan.fault} --applications {application} --settings {settings}"
    words += f" --seed {plan.seed} --seconds {plan.duration_s:g}"
    if plan.python != sys.executable:
        words += f" --programs {shlex.quote(str(Path(plan.python).parent))}"
    return f"{COMMAND} {words}"


def _write_page(page: Path, rows: list[Row]) -> None:
    """Replace what follows the mark in `page`. A new file gets only the table."""
    introduction = page.read_text().partition(report.MARK)[0] if page.exists() else ""
    page.write_text(f"{introduction}{report.MARK}\n{report.markdown(rows)}")


if __name__ == "__main__":
    sys.exit(main())
