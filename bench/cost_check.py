"""Check that no request has become much more expensive: `python -m bench.cost_check`.

It compares the CPU time of requests with that of an earlier commit and with the floor, in turns. On a
shared machine, the ratio to the floor varies by a quarter. But the earlier commit is slowed down in the same
way as this one, so the check notices growth of 15 %. Without that commit, it only notices growth of 30 %.

A workload passes as soon as the median of its rounds is low enough, and fails only after `ROUNDS_MAX` rounds.
The applications of `bench.workloads` are compared with the earlier commit only, and the memory of
`bench.data_sets` with its limits.
"""

from __future__ import annotations

import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

from bench import data_sets, history, workloads
from bench.cost import CALIBRATION, FLOOR, IRONKV, Server, ironkv, run_measured, servers
from bench.machine import disk_directory
from bench.servers import benchmark_program
from bench.throughput import Workload, run

REFERENCE: Final = "08bc0ae8"
"""Commit to compare with. Name a newer one when a change is worth its cost."""
GROWTH: Final = 1.15
RATIOS: Final = {
    Workload(1, 1, "SET"): 1.75,
    Workload(1, 50, "SET"): 1.4,
    Workload(1, 200, "SET"): 1.4,
    Workload(16, 50, "SET"): 1.35,
    Workload(1, 50, "GET"): 1.25,
    Workload(16, 50, "GET"): 1.3,
}
"""Usual CPU time, compared with the floor."""
GROWTH_TO_FLOOR: Final = 1.3
ROUNDS_MIN: Final = 7
ROUNDS_MAX: Final = 31
SECONDS: Final = 0.3
OPERATIONS: Final = 1_600
"""Operations of an application in each round."""


def check(parent: Path) -> bool:
    """Return whether no request has become more expensive, and print all ratios."""
    program = benchmark_program()
    passed = True
    with ExitStack() as stack:
        running = stack.enter_context(servers(parent, with_redis=False))
        code = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        if history.extract(REFERENCE, code):
            running[REFERENCE] = stack.enter_context(ironkv(parent, code))
        else:
            print(f"commit {REFERENCE} is not here: only the floor is compared")
        for workload, usual in RATIOS.items():
            first = run(program, running[FLOOR].port, workload, CALIBRATION * workload.pipeline)
            requests = max(CALIBRATION, int(first.per_second * SECONDS))
            found: dict[str, list[float]] = {name: [] for name in running}
            rounds = 0
            while rounds < ROUNDS_MIN or (rounds < ROUNDS_MAX and _has_grown(found, usual)):
                rounds += 1
                for name, server in running.items():
                    found[name].append(run_measured(program, server, workload, requests)[1])
            ratios = [f"{_ratio(found, name):.2f} times {name}" for name in running if name != IRONKV]
            has_grown = _has_grown(found, usual)
            passed = passed and not has_grown
            print(f"{workload!s:<14} {', '.join(ratios)}{': too much' if has_grown else ''}", flush=True)
        if REFERENCE in running:
            passed &= _check_applications(running[IRONKV], running[REFERENCE])
    return passed


def _check_applications(own: Server, reference: Server) -> bool:
    """Return whether no application takes more CPU time of all nodes than with the earlier commit."""
    passed = True
    style = workloads.STYLES["multiplexed"]
    with workloads.prepared(own.port), workloads.prepared(reference.port):
        for name, operation in workloads.APPLICATIONS.items():
            rng = Random(name)
            ratios: list[float] = []
            while len(ratios) < ROUNDS_MIN or (len(ratios) < ROUNDS_MAX and median(ratios) > GROWTH):
                load = workloads.chunks(operation, rng, style.depth, OPERATIONS)
                mine, its = (workloads.cpu_us(each, load, style.connections)[1] for each in (own, reference))
                ratios.append(mine / its)
            has_grown = median(ratios) > GROWTH
            passed = passed and not has_grown
            print(f"{name:<14} {median(ratios):.2f} times {REFERENCE}{': too much' * has_grown}", flush=True)
    return passed


def check_memory(parent: Path) -> bool:
    """Return whether no data set exceeds its limit by more than `GROWTH`, and print all ratios."""
    found = data_sets.measure(parent, 1.0, lambda name: True, print)
    exceeded = [
        name for name, sizes in found.items() if sizes.ratio > GROWTH * data_sets.DATA_SETS[name].at_most
    ]
    for name in exceeded:
        print(f"{name}: too much")
    return not exceeded


def _has_grown(found: dict[str, list[float]], usual: float) -> bool:
    if REFERENCE in found:
        return _ratio(found, REFERENCE) > GROWTH
    return _ratio(found, FLOOR) > GROWTH_TO_FLOOR * usual


def _ratio(found: dict[str, list[float]], other: str) -> float:
    """Return the median ratio of IronKV's CPU time to that of another server."""
    return median(own / its for own, its in zip(found[IRONKV], found[other], strict=True))


if __name__ == "__main__":
    results = [each(disk_directory(None)) for each in (check, check_memory)]
    sys.exit(0 if all(results) else 1)
