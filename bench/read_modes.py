"""Read modes: what a ReadIndex round costs compared with a lease, through the proxy and side by side.

One cluster has `raft.reads = "read_index"`, which is the default on a virtual machine, and another has
`"lease"`. redis-benchmark sends GET, and RPOP of an empty list. The loads take turns, and each ratio is
the median of the ratios within a round. The CPU time is the sum of the three nodes and the proxy.
"""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from bench.cost import Server, run_measured
from bench.goals import Goal
from bench.servers import benchmark_program, preload
from bench.throughput import Workload
from ironkv.testing import Cluster

CLIENTS: Final = 50
READ_INDEX: Final = "read_index"
LEASE: Final = "lease"
GET: Final = Workload(1, CLIENTS, "GET")
EMPTY_POP: Final = Workload(1, CLIENTS, "RPOP")
LONE_GET: Final = Workload(1, 1, "GET")
NAMES: Final = {
    GET: f"GET, {CLIENTS} clients",
    EMPTY_POP: f"RPOP of an empty list, {CLIENTS} clients",
    LONE_GET: "GET, one client",
}
ALONE_SHARE: Final = 10
"""Divisor of the number of requests for one client."""
GET_RATE: Final = Goal(
    f"{NAMES[GET]}: throughput with ReadIndex, divided by that with a lease", 0.8, is_minimum=True
)
POP_COST: Final = Goal("ReadIndex: CPU time of an empty RPOP, divided by that of a GET", 1.3)


class Sample(NamedTuple):
    """One run of a load."""

    per_second: float
    cpu_us: float
    """CPU time of all server processes for a request."""


type Results = dict[str, dict[str, list[Sample]]]
"""The sample of each round, by the name of the load and by the read mode."""


def measure(parent: Path, rounds: int, requests: int, log: Callable[[str], None]) -> Results:
    """Run each load against both clusters in turns."""
    program = benchmark_program()
    found: Results = {name: {READ_INDEX: [], LEASE: []} for name in NAMES.values()}
    with ExitStack() as stack:
        servers = {
            mode: _prepared(
                stack.enter_context(Cluster(3, parent=parent, settings={"raft": {"reads": mode}}))
            )
            for mode in (READ_INDEX, LEASE)
        }
        for number in range(rounds + 1):
            for workload, name in NAMES.items():
                count = requests if workload.clients > 1 else requests // ALONE_SHARE
                for mode, server in servers.items():
                    run, cpu_us = run_measured(program, server, workload, count)
                    if number:  # the first round warms up
                        found[name][mode].append(Sample(run.per_second, cpu_us))
                        log(f"{name}, {mode}: {run.per_second:,.0f} requests/s, {cpu_us:.1f} µs")
    return found


def _prepared(cluster: Cluster) -> Server:
    """Fill a cluster with keys, and return its proxy, with the processes of the proxy and of all nodes."""
    preload(cluster.wait_for_leader().port)
    port = urlsplit(cluster.url).port or 0
    nodes = [process.pid for node in cluster.nodes if (process := node.process()) is not None]
    return Server(port, [cluster.proxy().child.pid, *nodes])


def _ratio(samples: list[Sample], others: list[Sample]) -> Sample:
    pairs = [*zip(samples, others, strict=True)]
    return Sample(
        median(one.per_second / other.per_second for one, other in pairs),
        median(one.cpu_us / other.cpu_us for one, other in pairs),
    )


def goals(found: Results) -> list[tuple[Goal, float]]:
    """Return each goal with its value."""
    if not found:
        return []
    gets = found[NAMES[GET]]
    return [
        (GET_RATE, _ratio(gets[READ_INDEX], gets[LEASE]).per_second),
        (POP_COST, _ratio(found[NAMES[EMPTY_POP]][READ_INDEX], gets[READ_INDEX]).cpu_us),
    ]


def answers(found: Results) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    rows = []
    for name, modes in found.items():
        ratio = _ratio(modes[READ_INDEX], modes[LEASE])
        medians = [Sample(*map(median, zip(*samples, strict=True))) for samples in modes.values()]
        rates = (f"{each.per_second:,.0f}" for each in medians)
        times = (f"{each.cpu_us:.0f} µs" for each in medians)
        rows.append([name, *rates, f"{ratio.per_second:.2f}", *times, f"{ratio.cpu_us:.2f}"])
    heads = ["requests/s with ReadIndex", "with a lease", "ratio", "CPU time with ReadIndex", "with a lease"]
    return ["through the proxy", *heads, "ratio"], rows
