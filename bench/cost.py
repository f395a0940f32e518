"""Cost: CPU time per request of IronKV, of the floor (`bench.floor`) and of redis-server, in turns.

The CPU time is the sum over all processes and threads of a server. On a busy machine it is steadier
than the rate.
"""

import contextlib
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.goals import Goal
from bench.servers import FSYNC_ALWAYS, TITLES, benchmark_program, preload, redis
from bench.throughput import Run, Workload, run
from ironkv.testing import Cluster, free_ports, wait_for

IRONKV = "ironkv"
FLOOR = "floor"
REDIS = "redis-always"
GOALS: Final = {
    Workload(1, 1, "SET"): (1.4, 0.36),
    Workload(1, 50, "SET"): (1.3, 0.50),
    Workload(1, 200, "SET"): (1.2, 0.75),
    Workload(16, 50, "SET"): (1.2, 0.58),
    Workload(1, 50, "GET"): (1.1, 0.95),
    Workload(16, 50, "GET"): (1.1, 0.95),
}
"""Goals by workload: CPU time to the floor, and rate to Redis."""
CALIBRATION: Final = 400
"""Requests per pipelined command of the run that determines the length of the others."""


@dataclass(frozen=True, slots=True)
class Server:
    port: int
    processes: Sequence[int]
    """Ids of its processes. The first one has the port."""
    follower_ports: Sequence[int] = ()

    def cpu_us(self) -> float:
        """Return the CPU time of all threads so far, in µs."""
        return sum(int(text.split()[0]) for text in self._files_of_threads("schedstat")) / 1000

    def is_asleep(self) -> bool:
        """Return whether no thread runs, waits for a core, or waits for the disk."""
        return all(
            text.rpartition(b")")[2].split()[0] not in b"RD" for text in self._files_of_threads("stat")
        )

    def _files_of_threads(self, name: str) -> Iterator[bytes]:
        for process in self.processes:
            for task in Path(f"/proc/{process}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # the thread has ended
                    yield (task / name).read_bytes()


@dataclass(slots=True)
class Cost:
    """Results of one workload by server: in each round, the run and its CPU time per request in µs."""

    rounds: dict[str, list[tuple[Run, float]]] = field(default_factory=dict)

    def rate(self, server: str) -> float:
        return median(each.per_second for each, _ in self.rounds[server])

    def cpu_us(self, server: str) -> float:
        return median(us for _, us in self.rounds[server])

    def rate_ratio(self) -> float:
        """Return the median ratio of IronKV's rate to that of Redis."""
        pairs = zip(self.rounds[IRONKV], self.rounds[REDIS], strict=True)
        return median(own.per_second / other.per_second for (own, _), (other, _) in pairs)

    def cpu_ratio(self) -> float:
        """Return the median ratio of IronKV's CPU time to that of the floor."""
        pairs = zip(self.rounds[IRONKV], self.rounds[FLOOR], strict=True)
        return median(own / other for (_, own), (_, other) in pairs)


def measure(parent: Path, rounds: int, seconds: float, log: Callable[[str], None]) -> dict[Workload, Cost]:
    """Run each workload against all three servers in turns, for about `seconds` each."""
    program = benchmark_program()
    costs = {workload: Cost() for workload in GOALS}
    with servers(parent) as running:
        for workload, cost in costs.items():
            requests = {}
            for name, server in running.items():
                first = run(program, server.port, workload, CALIBRATION * workload.pipeline)
                requests[name] = max(CALIBRATION, int(first.per_second * seconds))
            for _ in range(rounds):
                for name, server in running.items():
                    done = run_measured(program, server, workload, requests[name])
                    cost.rounds.setdefault(name, []).append(done)
            log(f"{workload!s:<14} {cost.cpu_ratio():.2f} times the floor's CPU time")
    return costs


def run_measured(program: str, server: Server, workload: Workload, requests: int) -> tuple[Run, float]:
    """Return a run and its CPU time per request, in µs."""
    before = server.cpu_us()
    done = run(program, server.port, workload, requests)
    return done, (server.cpu_us() - before) / requests


def goals(costs: dict[Workload, Cost]) -> list[tuple[Goal, float]]:
    """Return the goals with their values."""
    found = []
    for workload, cost in costs.items():
        cpu, rate = GOALS[workload]
        name = f"{workload}, CPU time to the floor"
        found.append((Goal(name, cpu), cost.cpu_ratio()))
        found.append(
            (Goal(f"{workload}, rate to redis fsync always", rate, is_minimum=True), cost.rate_ratio())
        )
    return found


def answers(costs: dict[Workload, Cost]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    heads = ["rate, CPU time per request", TITLES[IRONKV], "floor", TITLES[REDIS]]
    rows = []
    for workload, cost in costs.items():
        found = [f"{cost.rate(name):,.0f}/s, {cost.cpu_us(name):,.1f} µs" for name in cost.rounds]
        rows.append([str(workload), *found])
    return heads, rows


def _listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 5):
        return True
    return False


@contextlib.contextmanager
def servers(parent: Path) -> Iterator[dict[str, Server]]:
    """Run an IronKV cluster, the floor and redis-server, all with the same keys."""
    with ironkv(parent) as own, _floor(parent) as floor, redis(parent, *FSYNC_ALWAYS) as other:
        preload(other.port())
        yield {IRONKV: own, FLOOR: floor, REDIS: Server(other.port(), [other.process])}


@contextlib.contextmanager
def ironkv(parent: Path, *, is_filled: bool = True) -> Iterator[Server]:
    """Run a cluster of three nodes."""
    with Cluster(3, parent=parent) as cluster:
        leader = cluster.wait_for_leader()
        nodes = sorted(cluster.nodes, key=lambda node: node.port != leader.port)
        processes = [process.pid for node in nodes if (process := node.process())]
        server = Server(leader.port, processes, [node.port for node in nodes[1:]])
        if is_filled:
            preload(server.port)
        yield server


@contextlib.contextmanager
def _floor(parent: Path) -> Iterator[Server]:
    """Run the three processes of the floor."""
    directory = Path(tempfile.mkdtemp(prefix="floor-", dir=parent))
    *followers, leader = free_ports(3)
    processes: list[subprocess.Popen[bytes]] = []
    try:
        for port in (*followers, leader):
            role, others = ("leader", followers) if port == leader else ("follower", [])
            words = [sys.executable, "-m", "bench.floor", role, port, directory / str(port), *others]
            processes.append(subprocess.Popen([str(word) for word in words], stdin=subprocess.DEVNULL))
            wait_for(partial(_listens, port), f"the floor on port {port}")
        preload(leader)
        yield Server(leader, [process.pid for process in reversed(processes)])
    finally:
        for process in processes:
            process.kill()
            process.wait()
        shutil.rmtree(directory, ignore_errors=True)
