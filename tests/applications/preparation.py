"""What both tables do before their trials: check the machine, and provide the processes."""

import contextlib
import importlib.util
import multiprocessing
import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from types import FrameType
from typing import Any

from tests.applications.catalog import NODE_PATH, PROGRAMS
from tests.applications.workloads import Workload
from tests.chaos.network import Network, NotAllowed
from tests.programs import COMPILER, NODE, REDIS, Requirement


def missing(workloads: Iterable[Workload], *, needs_network: bool, needs_compiler: bool) -> list[str]:
    """Return a sentence for each program, package or right that is missing, with its remedy."""
    programs: list[Requirement[Any]] = [REDIS, COMPILER] if needs_compiler else [REDIS]
    found = [each.complaint for each in programs if each.find() is None]
    for workload in workloads:
        check = _check_npm_package if workload.application.producer[0] == "node" else _check_python_package
        found += filter(None, map(check, workload.packages))
    if needs_network:
        try:
            with Network(hosts=1):
                pass
        except NotAllowed as error:
            found.append(f"{error}. The faults of the network need root, iproute2 and iptables")
    return [*dict.fromkeys(found)]


def _check_python_package(name: str) -> str | None:
    if importlib.util.find_spec(name) is None:
        return f"no Python package {name} here (activate the .venv that ./tools/test creates)"
    return None


def _check_npm_package(name: str) -> str | None:
    node = NODE.find()
    if node is None:
        return NODE.complaint
    words = [node, "-e", f"require({name!r})"]
    environment = {**os.environ, "NODE_PATH": NODE_PATH}
    if subprocess.run(words, cwd=PROGRAMS, env=environment, capture_output=True, check=False).returncode:
        return f"no npm package {name} here ({NODE.how_to_install})"
    return None


def exit_unless_ready(workloads: Iterable[Workload], *, needs_network: bool, needs_compiler: bool) -> None:
    """Print all that is `missing`, and exit with status 2 if there is anything."""
    if complaints := missing(workloads, needs_network=needs_network, needs_compiler=needs_compiler):
        print(*(f"✗ {each}" for each in complaints), sep="\n", file=sys.stderr)
        sys.exit(2)


@contextlib.contextmanager
def trial_processes(count: int) -> Iterator[ProcessPoolExecutor]:
    """Yield a pool that gives each trial a new process, which may enter a network namespace.

    After Ctrl-C or SIGTERM, the running trials remove their processes and namespaces.
    """
    _unwind_at_signals()
    with ProcessPoolExecutor(count, initializer=_unwind_at_signals, max_tasks_per_child=1) as processes:
        try:
            yield processes
        except SystemExit:
            for child in multiprocessing.active_children():
                child.terminate()
            raise


def _unwind_at_signals() -> None:
    def unwind(number: int, _: FrameType | None) -> None:
        for each in (signal.SIGINT, signal.SIGTERM):
            signal.signal(each, signal.SIG_IGN)  # a second signal would interrupt the cleanup
        sys.exit(128 + number)

    for each in (signal.SIGINT, signal.SIGTERM):
        signal.signal(each, unwind)
