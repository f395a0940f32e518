"""Job queues: CPU time and commits for one job of BullMQ, Celery and RQ, compared with one Redis.

The libraries connect directly to the leader. Apart from the load of `headline`, the programs are those of
tests/applications, so this section needs the packages of the tests.
"""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench import headline
from bench.cost import Server, ironkv
from bench.servers import FSYNC_ALWAYS, redis
from ironkv.admin.client.connection import Client, info
from ironkv.testing import wait_for
from tests.applications.catalog import FROM_GUIDES, IN_SUITE, Application
from tests.applications.running import Running

CONCURRENT_FACTOR: Final = 10
"""A round with many jobs at a time has this many times more jobs, so that it takes a similar time."""
INTERVAL_S: Final = 0.001
"""Pause of a producer after each job. A producer also waits while its worker lags behind."""
BUSY_WORKERS: Final = 16
BUSY_CELERY: Final = f"Celery, {BUSY_WORKERS} workers and producers"
"""The only load with the settings of docs/job-queues.md."""

type Round = Callable[[], int]
"""Runs some jobs, and returns their number."""
type Queue = Callable[[int], AbstractContextManager[Round]]
"""Gets the port of a server, and starts a library's producer and workers."""


@dataclass(slots=True)
class JobCosts:
    """Costs of one job. Each list has a value for each round."""

    leader_ms: list[float] = field(default_factory=list)
    redis_ms: list[float] = field(default_factory=list)
    commits: list[float] = field(default_factory=list)


@contextmanager
def _concurrent_bullmq(jobs: int, port: int) -> Iterator[Round]:
    def run_round() -> int:
        headline.bullmq_rate(port, jobs)
        return jobs

    yield run_round


@contextmanager
def _workers(application: Application, count: int, parent: Path, jobs: int, port: int) -> Iterator[Round]:
    """Start `count` pairs of a producer and a worker. Each pair has a database of its own."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent)))
        pairs = []
        for db in range(count):
            running = Running(f"db{db}", application, f"redis://127.0.0.1:{port}/{db}", directory, INTERVAL_S)
            pairs.append(stack.enter_context(closing(running)))

        def done() -> int:
            for pair in pairs:
                if pair.is_broken:
                    raise SystemExit(f"{application.producer[-1]} has failed: {pair.problems()[0]}")
            return sum(pair.newest_done for pair in pairs)

        def run_round() -> int:
            before = done()
            wait_for(lambda: done() >= before + jobs, f"{jobs} jobs have run", timeout=300, pause=0.05)
            return done() - before

        wait_for(lambda: done() and all(pair.newest_done for pair in pairs), "all workers run", 300, 0.5)
        yield run_round


def measure(parent: Path, rounds: int, jobs: int, log: Callable[[str], None]) -> dict[str, JobCosts]:
    """Run each queue against both servers, with about `jobs` jobs in a round. Return the costs by name."""
    queues: dict[str, Queue] = {}
    if headline.has_bullmq(log):
        queues[headline.BULLMQ] = partial(_concurrent_bullmq, CONCURRENT_FACTOR * jobs)
        queues["BullMQ, one job at a time"] = partial(_workers, IN_SUITE["BullMQ"], 1, parent, jobs)
    celery = FROM_GUIDES["Celery-guide"]
    queues[BUSY_CELERY] = partial(_workers, celery, BUSY_WORKERS, parent, CONCURRENT_FACTOR * jobs)
    for library in ("Celery", "RQ"):
        queues[f"{library}, one worker"] = partial(_workers, IN_SUITE[library], 1, parent, jobs)
    found = {name: JobCosts() for name in queues}
    with ironkv(parent, is_filled=False) as cluster, redis(parent, *FSYNC_ALWAYS) as process:
        leader = Server(cluster.port, cluster.processes[:1])
        other = Server(process.port(), [process.process])
        for name, queue in queues.items():
            costs = found[name]
            for cpu_ms, commits in _samples(queue, leader, rounds):
                costs.leader_ms.append(cpu_ms)
                costs.commits.append(commits)
            costs.redis_ms += [cpu_ms for cpu_ms, _ in _samples(queue, other, rounds)]
            log(f"{name}: {median(costs.leader_ms):.2f} ms for a job, Redis {median(costs.redis_ms):.2f}")
    return found


def _samples(queue: Queue, server: Server, rounds: int) -> list[tuple[float, float]]:
    """Return the CPU time in ms and the commits for one job, for each round. Redis has no commits."""
    samples = []
    with Client("127.0.0.1", server.port, timeout=60) as client, queue(server.port) as run_round:

        def last_index() -> int:
            return int(info(client.call("INFO", "raft")).get("raft_last_index", 0))

        run_round()  # to warm up
        for _ in range(rounds):
            first_index = last_index()
            began_us = server.cpu_us()
            jobs = run_round()
            cpu_ms = (server.cpu_us() - began_us) / 1000
            samples.append((cpu_ms / jobs, (last_index() - first_index) / jobs))
    return samples


def answers(
    found: dict[str, JobCosts], show: Callable[[list[float], int], str]
) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table. `show` formats the rounds, with a number of digits."""
    return ["queue", "leader's CPU time for a job", "Redis's CPU time", "commits for a job"], [
        [name, f"{show(each.leader_ms, 1)} ms", f"{show(each.redis_ms, 2)} ms", show(each.commits, 1)]
        for name, each in found.items()
    ]
