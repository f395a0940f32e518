"""Real Celery on IronKV, beside RabbitMQ's quorum queues, one Redis, and IronKV's previous version.

A worker waits for each reply, so its jobs show the fixed cost of a commit, which a full batch hides. The
tasks do nothing, are acknowledged late, and have no results (`bench.celery_program`).

The speed of a virtual machine can halve within a minute. So all brokers run at the same time, and take short
turns. The brokers that wait for their turn still use a little CPU time.
"""

import compileall
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench import history, rabbitmq
from bench.cost import Server
from bench.goals import Goal
from bench.machine import ROOT
from bench.rabbitmq import in_own_session
from bench.servers import FSYNC_ALWAYS, redis
from ironkv.testing import Cluster, wait_for

IRONKV: Final = "IronKV through the proxy"
RABBITMQ: Final = "three RabbitMQ nodes"
REDIS: Final = "one Redis"
PREVIOUS: Final = "IronKV's previous version"

PACED_RATE: Final = 50
MANY: Final = 4
"""Number of workers in the last two figures. Each worker has two processes."""
IDLE: Final = "share of a core without clients, %"
PACED_CPU: Final = f"CPU time for a job at {PACED_RATE} jobs/s, ms"
ONE_RATE: Final = "jobs/s with one worker"
MANY_RATE: Final = f"jobs/s with {MANY} workers"
MANY_CPU: Final = f"CPU time for a job with {MANY} workers, ms"
DIGITS: Final = {IDLE: 1, PACED_CPU: 1, ONE_RATE: -1, MANY_RATE: -1, MANY_CPU: 1}
"""All figures, each with the digits after the point to show."""
GOALS: Final = [
    (PACED_CPU, PREVIOUS, Goal("Celery: CPU time for a job, to the previous version", 0.55)),
    (ONE_RATE, PREVIOUS, Goal("Celery: one worker's rate, to the previous version", 1.7, is_minimum=True)),
    (IDLE, PREVIOUS, Goal("idle cluster: CPU time, to the previous version", 0.4)),
    (PACED_CPU, RABBITMQ, Goal("Celery: CPU time for a job, to RabbitMQ", 0.5)),
]
"""Goals for the ratio of IronKV's figure to that of another broker."""
SETTLE_S: Final = 10.0
"""Seconds after the start of the brokers, in which they still load modules and move to huge pages."""
TIMEOUT_S: Final = 300


@dataclass(slots=True)
class CeleryFigures:
    rounds: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    """The value of each round, by figure and broker."""
    rabbitmq_version: str = ""

    def ratio(self, figure: str, other: str) -> float:
        """Return the median of the rounds' ratios of IronKV to another broker."""
        values = self.rounds[figure]
        return median(own / theirs for own, theirs in zip(values[IRONKV], values[other], strict=True))


class _Broker(NamedTuple):
    url: str
    server: Server
    """All processes of the broker: for IronKV, three nodes and the proxy."""


class _Application:
    """The producer and the workers of one broker."""

    def __init__(self, stack: ExitStack, broker: _Broker, directory: Path) -> None:
        self._stack = stack
        self._server = broker.server
        self._log = directory / "celery.log"
        self._done = directory / "done"
        self._done.touch()
        self._workers = 0
        self._environment = {
            "BENCH_BROKER": broker.url,
            "BENCH_DONE": str(self._done),
            "PYTHONPATH": str(ROOT),
            "C_FORCE_ROOT": "1",
        }
        command = [sys.executable, "-m", "bench.celery_program"]
        self._producer = stack.enter_context(in_own_session(command, self._environment, self._log))

    def start_workers(self, total: int) -> None:
        """Start workers until there are `total`, and wait until they are ready."""
        logs = [self._log.with_name(f"worker{number}.log") for number in range(self._workers, total)]
        self._workers = total
        for log in logs:
            log.touch()
            command = [
                sys.executable, "-m", "celery", "-A", "bench.celery_program", "--quiet", "worker",
                "--concurrency", 2, "--hostname", log.stem, "--loglevel", "INFO", "--logfile", log,
            ]  # fmt: skip
            self._stack.enter_context(in_own_session(command, self._environment, self._log))
        wait_for(
            lambda: all(" ready." in log.read_text() for log in logs),
            f"the workers are ready (see {self._log.parent})",
            TIMEOUT_S,
            0.1,
        )

    def run(self, jobs: int, per_second: float) -> tuple[float, float]:
        """Run jobs, and return their rate, and the broker's CPU time for each in ms."""
        producer = self._producer
        assert producer.stdin is not None
        assert producer.stdout is not None
        wanted = self._done.stat().st_size + jobs
        began_us = self._server.cpu_us()
        began = time.monotonic()
        producer.stdin.write(f"{jobs} {per_second}\n".encode())
        producer.stdin.flush()
        if not producer.stdout.readline():
            raise SystemExit(f"Celery's producer has failed:\n{self._log.read_text()}")
        wait_for(lambda: self._done.stat().st_size >= wanted, f"{jobs} jobs have run", TIMEOUT_S, 0.01)
        return jobs / (time.monotonic() - began), (self._server.cpu_us() - began_us) / 1000 / jobs


@contextmanager
def _ironkv(parent: Path, code: Path) -> Iterator[_Broker]:
    compileall.compile_dir(code / "ironkv", quiet=1)
    with Cluster(3, parent=parent, environment={"PYTHONPATH": str(code)}) as cluster:
        cluster.wait_for_leader()
        proxy = cluster.proxy()
        nodes = [process.pid for node in cluster.nodes if (process := node.process())]
        yield _Broker(cluster.url, Server(proxy.port, [proxy.child.pid, *nodes]))


def _start_brokers(stack: ExitStack, directory: Path, log: Callable[[str], None]) -> dict[str, _Broker]:
    brokers = {IRONKV: stack.enter_context(_ironkv(directory, ROOT))}
    if history.extract(history.PREVIOUS_COMMIT, directory / "previous"):
        brokers[PREVIOUS] = stack.enter_context(_ironkv(directory, directory / "previous"))
    if rabbitmq.is_installed():
        nodes = stack.enter_context(rabbitmq.cluster(directory))
        brokers[RABBITMQ] = _Broker(nodes.url, Server(0, nodes.processes))
    else:
        log(f"! RabbitMQ is not measured: {rabbitmq.INSTALL}")
    other = stack.enter_context(redis(directory, *FSYNC_ALWAYS))
    brokers[REDIS] = _Broker(f"redis://127.0.0.1:{other.port()}/0", Server(other.port(), [other.process]))
    return brokers


def _idle_percents(brokers: Mapping[str, _Broker], seconds: float) -> dict[str, float]:
    before = {name: broker.server.cpu_us() for name, broker in brokers.items()}
    time.sleep(seconds)
    return {name: (each.server.cpu_us() - before[name]) / seconds / 10_000 for name, each in brokers.items()}


def measure(parent: Path, rounds: int, jobs: int, log: Callable[[str], None]) -> CeleryFigures:
    """Measure all figures. A round at full speed has `jobs` jobs, and a paced round half as many."""
    found: dict[str, dict[str, list[float]]] = {figure: defaultdict(list) for figure in DIGITS}
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        brokers = _start_brokers(stack, directory, log)
        time.sleep(SETTLE_S)
        for _ in range(rounds):
            for name, percent in _idle_percents(brokers, jobs / 100).items():
                found[IDLE][name].append(percent)
        applications = {
            name: _Application(stack, broker, Path(tempfile.mkdtemp(dir=directory)))
            for name, broker in brokers.items()
        }

        def turns(workers: int) -> Iterator[tuple[str, _Application]]:
            log(f"workers: {workers}")
            order = [*applications.items()]
            for _, application in order:
                application.start_workers(workers)
                application.run(jobs, inf)  # to warm up
            for _ in range(rounds):
                yield from order
                order.reverse()

        for name, application in turns(1):
            found[PACED_CPU][name].append(application.run(jobs // 2, PACED_RATE)[1])
            found[ONE_RATE][name].append(application.run(jobs, inf)[0])
        for name, application in turns(MANY):
            rate, cpu_ms = application.run(jobs, inf)
            found[MANY_RATE][name].append(rate)
            found[MANY_CPU][name].append(cpu_ms)
    version = rabbitmq.version() if RABBITMQ in brokers else ""
    return CeleryFigures({figure: dict(values) for figure, values in found.items()}, version)


def goals(found: CeleryFigures) -> list[tuple[Goal, float]]:
    """Return the goals that this run has measured, with their values."""
    return [
        (goal, found.ratio(figure, other)) for figure, other, goal in GOALS if other in found.rounds[figure]
    ]


def answers(
    found: CeleryFigures, show: Callable[[list[float], int], str], *, with_previous: bool
) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table. `show` formats the rounds, with a number of digits."""
    brokers = [name for name in found.rounds[IDLE] if with_previous or name != PREVIOUS]
    return ["Celery", *brokers], [
        [figure, *(show(values[name], DIGITS[figure]) for name in brokers)]
        for figure, values in found.rounds.items()
    ]
