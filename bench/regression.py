"""Regression: the costs of this tree, compared with those of the previous version.

This is the only section whose figures can fail a run (design/testing.md). Both
versions run the same rounds, in turns of some milliseconds, so that both meet the same state of the machine.
That is repeated with a fixed number of pairs of new processes, and `bench.paired` judges the ratios.
"""

import compileall
import contextlib
import os
import tempfile
from collections import defaultdict
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from statistics import geometric_mean
from typing import Final, NamedTuple

from bench import data_sets, history, paired, workloads
from bench.cost import Server
from bench.driver import TIMEOUT_S, Driver, Request
from bench.machine import ROOT
from bench.ways import DIRECT, FOLLOWER, PROXY
from ironkv import testing
from ironkv.admin.client.connection import Argument, Client, ErrorReply, info
from ironkv.testing import Cluster, Node, wait_for

type Costs = Mapping[str, float]
"""Results of one round by the name of the figure. Less is better, and the unit does not matter."""
type Rounds = Generator[Costs]
"""The rounds of one version. Each step of the generator runs one round."""

PAIRS: Final = 8
QUICK_PAIRS: Final = 3
ROUNDS: Final = 12
"""Rounds of each workload in each pair. The number is even, so that each version goes first equally often."""
SETTINGS: Final[dict[str, dict[str, int | str]]] = {
    "snapshot": {"after_work_ms": 1 << 40},
    "raft": {"election_timeout_ms": 2_000, "heartbeat_ms": 250, "reads": "read_index"},
}
"""Settings that keep snapshots and elections out of the rounds, even on a busy machine.

The read mode is that of most clusters. With "auto", two versions may choose different modes on one machine.
"""
SLOWDOWN: Final = Path(__file__).with_name("slowdown")
LEADER: Final = "leader's CPU time"
MEAN: Final = f"{LEADER}: mean of all workloads"
BACKLOG: Final = "app:backlog"
BACKLOG_JOBS: Final = 5_000
"""Length of that list at the start. The workloads of a pair take fewer jobs, so no pop waits."""


class Workload(NamedTuple):
    operation: workloads.Operation
    way: str = DIRECT
    connections: int = 8
    depth: int = 16
    """Operations that a connection sends at once."""
    operations: int = 128
    """Operations in a round."""


def _any_application(rng: Random) -> list[Request]:
    return rng.choice([*workloads.APPLICATIONS.values()])(rng)


_PLAIN: Final = Workload(_any_application, connections=32, depth=1, operations=64)
_POPS: Final = _PLAIN._replace(operation=lambda _: [("BRPOP", BACKLOG, 0)])
WORKLOADS: Final = {
    **{name: Workload(operation) for name, operation in workloads.APPLICATIONS.items()},
    "SET": Workload(workloads.WORKLOADS["SET"], operations=256),
    "GET": Workload(workloads.WORKLOADS["GET"], operations=512),
    "plain clients": _PLAIN,
    "through the proxy": _PLAIN._replace(way=PROXY),
    "multiplexed through the proxy": Workload(_any_application, PROXY),
    "through a follower": _PLAIN._replace(way=FOLLOWER),
    "one client": _PLAIN._replace(connections=1, operations=8),
    "blocking pops": _POPS,
    "blocking pops through the proxy": _POPS._replace(way=PROXY),
    "blocking pops of one worker": _POPS._replace(way=PROXY, connections=1, operations=8),
}
"""Each application alone from multiplexing clients, and a mix of them from the other kinds of clients."""
DATA: Final = {
    "strings": ("string of 100 bytes", "string of 100 bytes with a TTL", "counter"),
    "small collections": ("hash of 10 fields", "set of 20 integers", "sorted set of 20", "list of 20"),
    "large collections": (
        "member of a large sorted set",
        "field of a large hash",
        "stream entry of 2 fields",
    ),
}
"""Data sets whose memory is measured together. A single one would be too small at `DATA_SCALE`."""
DATA_SCALE: Final = 0.03
"""Share of the requests of each data set that is sent."""
ROUND_OF_SETS: Final = "round of sorted sets"
"""A workload that writes to `SETS` compressed collections in turn, on a node with `SMALL_NODE_MB` of memory.

Unpacked, the sets take about 65 MB. A node that does not keep all of them unpacked misses at every write.
"""
SETS: Final = 500
SET_MEMBERS: Final = 1_000
SMALL_NODE_MB: Final = 512


@dataclass(frozen=True, slots=True)
class Comparison:
    commit: str
    """The version that this tree was compared with."""
    ratios: dict[str, list[float]]
    """Ratios by figure, one for each pair."""
    changes: dict[str, paired.Change]

    def regressions(self) -> list[str]:
        """Return a sentence for each figure that has regressed."""
        return [
            f"{figure} is {change.ratio:.2f} times that of {self.commit}"
            for figure, change in self.changes.items()
            if change.is_regression
        ]

    def answers(self) -> tuple[list[str], list[list[str]]]:
        """Return the heads and the rows of the table."""
        pairs = max(map(len, self.ratios.values()))
        title = f"this tree ÷ {self.commit}, in {pairs} pairs"
        heads = [title, "ratio", "at least", "at most", f"above {paired.TOLERANCE}"]
        rows = []
        for figure, change in self.changes.items():
            ratios = change.ratio, change.ratio / change.noise, change.ratio * change.noise
            rows.append([figure, *(f"{each:.2f}" for each in ratios), _judgement(change)])
        return heads, rows


def _judgement(change: paired.Change) -> str:
    if change.is_regression:
        return "YES"
    return "no" if change.is_within_tolerance else "undecided"


def measure(
    parent: Path,
    commit: str,
    pairs: int,
    planted_percent: float,
    is_wanted: Callable[[str], bool],
    log: Callable[[str], None],
) -> Comparison | None:
    """Compare this tree with a commit, after slowing this tree down by `planted_percent`.

    Returns None if no workload and no data is wanted. Ends this program if the commit is missing, a request
    fails, or a process crashes.
    """
    if not any(map(is_wanted, (*WORKLOADS, *DATA, ROUND_OF_SETS))):
        return None
    ratios = defaultdict(list)
    with tempfile.TemporaryDirectory(dir=parent) as directory:
        if not history.extract(commit, Path(directory)):
            raise SystemExit(f"the section regression needs the commit {commit} (git fetch --unshallow)")
        for code in (ROOT, Path(directory)):
            compileall.compile_dir(code / "ironkv", quiet=1)  # otherwise a start would include compiling
        environments = _environment(ROOT, planted_percent), _environment(Path(directory), 0)
        for pair in range(pairs):
            own, previous = (_rounds(parent, each, pair, is_wanted) for each in environments)
            found = in_turns(own, previous, own_goes_first=pair % 2 == 0)
            if of_leader := [ratio for figure, ratio in found.items() if figure.startswith(LEADER)]:
                found[MEAN] = geometric_mean(of_leader)
            for figure, ratio in found.items():
                ratios[figure].append(ratio)
            log(f"pair {pair + 1} of {pairs}")
    return Comparison(commit[:8], dict(ratios), paired.changes(ratios))


def _environment(code: Path, planted_percent: float) -> dict[str, str]:
    if not planted_percent:
        return {"PYTHONPATH": str(code)}
    return {"PYTHONPATH": f"{SLOWDOWN}{os.pathsep}{code}", "BENCH_SLOWDOWN_PERCENT": str(planted_percent)}


def in_turns(own: Rounds, previous: Rounds, *, own_goes_first: bool) -> dict[str, float]:
    """Run the rounds of both versions in the order A B, B A, A B, and return the ratio of each figure."""
    ratios: dict[str, list[float]] = defaultdict(list)
    order = [own, previous] if own_goes_first else [previous, own]
    with contextlib.closing(own), contextlib.closing(previous):
        while True:
            costs = {version: next(version, None) for version in order}
            own_costs = costs[own]
            previous_costs = costs[previous]
            if own_costs is None or previous_costs is None:
                return {figure: paired.ratio_of_pair(of_rounds) for figure, of_rounds in ratios.items()}
            for figure, cost in own_costs.items():
                ratios[figure].append(cost / previous_costs[figure])
            order.reverse()


def _rounds(parent: Path, environment: dict[str, str], seed: int, is_wanted: Callable[[str], bool]) -> Rounds:
    """Run all rounds of one version, in new processes."""
    if names := [*filter(is_wanted, WORKLOADS)]:
        with Cluster(3, parent=parent, settings=SETTINGS, environment=environment) as cluster:
            yield from _cpu_rounds(cluster, names, Random(seed))
    if names := [*filter(is_wanted, DATA)]:
        with testing.Server(parent=parent, settings=SETTINGS, environment=environment) as node:
            yield from _data_rounds(node, names)
    if is_wanted(ROUND_OF_SETS):
        cluster = Cluster(1, parent=parent, settings=SETTINGS, environment=environment)
        (small,) = cluster.nodes
        # Unlike a container, this limit needs no privileges.
        small.command = ("sh", "-c", f'ulimit -d {SMALL_NODE_MB << 10} && exec "$@"', "sh", *small.command)
        with cluster:
            yield from _rounds_of_sets(cluster.wait_for_leader())


def _cpu_rounds(cluster: Cluster, names: Sequence[str], rng: Random) -> Iterator[Costs]:
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    proxy = cluster.proxy()
    entrances = {
        DIRECT: _server(leader),
        FOLLOWER: _server(follower),
        PROXY: Server(proxy.port, [proxy.child.pid]),
    }
    with leader.connect(TIMEOUT_S) as client:
        client.call("LPUSH", BACKLOG, *["j" * 250] * BACKLOG_JOBS)
    with workloads.prepared(leader.port):
        for name in names:
            yield from _workload_rounds(name, entrances, rng)
    # A crashed process costs nothing, and so would look like an improvement.
    if proxy.child.poll() is not None or any(node.process() is None for node in cluster.nodes):
        raise SystemExit("a node or the proxy has crashed during the measurement")
    if cluster.wait_for_leader() is not leader:
        raise SystemExit("the leader has changed during the measurement: repeat it")


def _workload_rounds(name: str, entrances: Mapping[str, Server], rng: Random) -> Iterator[Costs]:
    workload = WORKLOADS[name]
    entrance = entrances[workload.way]
    measured = {f"{LEADER}: {name}": entrances[DIRECT]}
    if workload.way != DIRECT:
        measured[f"{workload.way}'s CPU time: {name}"] = entrance
    with Driver(entrance.port, workload.connections, workloads.LOGIN) as driver:
        # The first requests create some of the data, and let Python specialize its bytecode.
        driver.run(workloads.chunks(workload.operation, rng, workload.depth, 2 * workload.operations))
        yield {}
        for _ in range(ROUNDS):
            load = workloads.chunks(workload.operation, rng, workload.depth, workload.operations)
            before = {figure: _cpu_us_at_rest(server) for figure, server in measured.items()}
            seconds = driver.run(load)
            costs = {figure: _cpu_us_at_rest(server) - before[figure] for figure, server in measured.items()}
            if workload.connections == 1:  # a needless wait costs no CPU time
                costs[f"latency: {name}"] = seconds
            yield costs


def _data_rounds(node: Node, names: Sequence[str]) -> Iterator[Costs]:
    server = _server(node)
    start_us = _cpu_us_at_rest(server)
    with node.connect(TIMEOUT_S) as client:
        allocated = _allocated_bytes(client)
        yield {"CPU time: start of a node": start_us, "memory: empty node": allocated}
        for name in names:
            with Driver(node.port, 1) as driver:
                for data in (data_sets.DATA_SETS[each] for each in DATA[name]):
                    driver.run(data.load(range(int(data.requests * DATA_SCALE))))
            began_us = _cpu_us_at_rest(server)
            client.call("SAVE")
            snapshot_us = _cpu_us_at_rest(server) - began_us
            before = allocated
            allocated = _allocated_bytes(client)
            yield {"CPU time: snapshot": snapshot_us, f"memory: {name}": allocated - before}


def _rounds_of_sets(node: Node) -> Iterator[Costs]:
    server = _server(node)
    members = [word for number in range(SET_MEMBERS) for word in (str(number), f"player:{number}")]
    writes: list[list[Argument]] = [["ZINCRBY", f"board:{number}", 1, "player:1"] for number in range(SETS)]
    with node.connect(TIMEOUT_S) as client:
        for number in range(SETS):
            client.call("ZADD", f"board:{number}", *members)
        data_sets.purge(client)
        client.pipeline(writes)
        yield {}
        for _ in range(ROUNDS):
            began_us = _cpu_us_at_rest(server)
            if any(isinstance(reply, ErrorReply) for reply in client.pipeline(writes)):
                raise SystemExit(f"a write of the workload '{ROUND_OF_SETS}' has failed")
            yield {f"CPU time: {ROUND_OF_SETS}": _cpu_us_at_rest(server) - began_us}


def _allocated_bytes(client: Client) -> int:
    """Return the bytes that a node's allocators have handed out. They vary less than its resident memory."""
    data_sets.purge(client)
    return int(info(client.call("INFO", "memory"))["allocator_allocated"])


def _server(node: Node) -> Server:
    process = node.process()
    assert process is not None
    return Server(node.port, [process.pid])


def _cpu_us_at_rest(server: Server) -> float:
    """Wait until all threads of a server sleep, and return its CPU time in µs.

    The kernel updates the time of a running thread only every few milliseconds, which is a large part of a
    round. Besides, a server may still have work to do after its last reply.
    """
    wait_for(server.is_asleep, "the server has finished its work", pause=0.0005)
    return server.cpu_us()
