"""Ways to the leader: the applications of `workloads` through the proxy and through a follower.

The leader limits a cluster, so each way is judged by the leader's CPU time, as a multiple of that for a
direct client. The CPU time is also compared with that of one Redis with `appendfsync always`. The throughput
is compared with a replicated Redis that makes the same promise as IronKV (`durable`), whose clients send
`WAITAOF 1 1 0` after each chunk that writes.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from statistics import geometric_mean, median
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import ironkv.state.commands.registry  # noqa: F401  (fills the table)
from bench import workloads
from bench.cost import Server
from bench.driver import Chunk, Driver, Request, chunk_of
from bench.durable import WAIT, replicated_redis
from bench.goals import Goal
from bench.servers import FSYNC_ALWAYS, redis
from bench.workloads import APPLICATIONS, LOGIN, Operation, Style, prepared
from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.state.commands.table import TABLE, WRITE
from ironkv.testing import Cluster

DIRECT: Final = "direct"
FOLLOWER: Final = "follower"
PROXY: Final = "proxy"
NAMES: Final = {DIRECT: "direct", PROXY: "through the proxy", FOLLOWER: "through a follower"}
"""The ways as the tables name them."""
CLIENTS: Final = 64
"""Default number of plain clients."""
STYLES: Final = {
    "one client": workloads.STYLES["plain"]._replace(connections=1),
    "plain": workloads.STYLES["plain"]._replace(connections=CLIENTS),
    "multiplexed": workloads.STYLES["multiplexed"],
}
ALONE_SHARE: Final = 16
"""Divisor of the number of operations for one client, which waits for a commit after each write."""
WITH_TRANSACTIONS: Final = ("rate limiter", "queue")
PER_ENTRY: Final = 40
"""Goal for the operations of these applications in an entry, if they are multiplexed through a follower."""


class Sample(NamedTuple):
    """One run of a load on one way."""

    leader_us: float
    """CPU time of the leader for an operation."""
    proxy_us: float
    """The same of the proxy, which also polls the nodes while it has no clients."""
    per_second: float
    per_entry: float
    """Operations for each entry of the log."""


@dataclass(slots=True)
class Costs:
    """Results of one application in one style. Each list has a value for each round."""

    samples: dict[str, list[Sample]] = field(default_factory=dict)
    """Samples by way."""
    redis_per_second: list[float] = field(default_factory=list)
    """Throughput of the replicated Redis."""
    redis_us: list[float] = field(default_factory=list)
    """CPU time of the single Redis for an operation."""

    def cpu_to_redis(self, way: str) -> list[float]:
        """Return the leader's CPU time on a way, divided by that of the single Redis."""
        pairs = zip(self.samples[way], self.redis_us, strict=True)
        return [sample.leader_us / other for sample, other in pairs]

    def to_direct(self, way: str) -> list[float]:
        """Return the leader's time on a way, divided by its time for direct clients."""
        pairs = zip(self.samples[way], self.samples[DIRECT], strict=True)
        return [sample.leader_us / direct.leader_us for sample, direct in pairs]

    def to_redis(self, way: str) -> list[float]:
        """Return the throughput on a way, divided by that of the replicated Redis."""
        pairs = zip(self.samples[way], self.redis_per_second, strict=True)
        return [sample.per_second / its for sample, its in pairs]


type Results = dict[str, dict[str, Costs]]
"""Costs by application and style."""


class Entrances:
    """The ways into a running cluster."""

    def __init__(self, cluster: Cluster) -> None:
        leader = cluster.wait_for_leader()
        follower = next(node for node in cluster.nodes if node.port != leader.port)
        process = leader.process()
        assert process is not None
        self._leader = Server(leader.port, [process.pid])
        self._proxy = Server(urlsplit(cluster.url).port or 0, [cluster.proxy().child.pid])
        self.ports = {DIRECT: leader.port, FOLLOWER: follower.port, PROXY: self._proxy.port}

    def sample(self, way: str, load: list[Chunk], style: Style) -> Sample:
        """Run a load on a way."""
        operations = len(load) * style.depth
        with Driver(self.ports[way], style.connections, LOGIN) as driver:
            first_index = self._last_index()
            leader_us = self._leader.cpu_us()
            proxy_us = self._proxy.cpu_us()
            seconds = driver.run(load)
            leader_us = self._leader.cpu_us() - leader_us
            proxy_us = self._proxy.cpu_us() - proxy_us
        entries = max(self._last_index() - first_index, 1)
        return Sample(
            leader_us / operations, proxy_us / operations, operations / seconds, operations / entries
        )

    def _last_index(self) -> int:
        with Client("127.0.0.1", self._leader.port, timeout=60) as client:
            fields = info(client.call("INFO", "replication", "raft"))
        if fields["role"] != "master":
            raise SystemExit("the leader has changed during the measurement: repeat it")
        return int(fields["raft_last_index"])


@contextmanager
def entrances(parent: Path) -> Iterator[Entrances]:
    """Run a prepared cluster and its proxy."""
    with Cluster(3, parent=parent) as cluster:
        found = Entrances(cluster)
        with prepared(found.ports[DIRECT]):
            yield found


def _batches(operation: Operation, rng: Random, depth: int, operations: int) -> Iterator[list[Request]]:
    """Yield the requests of about so many new operations, those of `depth` operations at a time."""
    for _ in range(operations // depth):
        yield [request for _ in range(depth) for request in operation(rng)]


def _with_wait(requests: list[Request], style: Style) -> Chunk:
    """Return the chunk for Redis, with WAITAOF if the requests write."""
    if not _has_write(requests):
        return chunk_of(requests)
    if style.connections == 1:
        # If a lone client pipelines WAITAOF, Redis 8.8 answers after half a second on average, and not after
        # a millisecond. With many clients, both forms have about the same rate.
        return chunk_of(requests, sequel=chunk_of([WAIT]))
    return chunk_of([*requests, WAIT])


def _has_write(requests: Sequence[Request]) -> bool:
    return any(TABLE[str(request[0]).encode()].route is WRITE for request in requests)


def measure(
    parent: Path,
    rounds: int,
    operations: int,
    clients: int,
    is_wanted: Callable[[str], bool],
    log: Callable[[str], None],
) -> Results:
    """Run each application on all ways in turns. Return nothing if this redis-server lacks WAITAOF.

    `clients` is the number of connections in the plain style.
    """
    styles = STYLES | {"plain": STYLES["plain"]._replace(connections=clients)}
    found: Results = {}
    try:
        with (
            replicated_redis(parent) as port,
            prepared(port),
            redis(parent, *FSYNC_ALWAYS) as process,
            prepared(process.port()),
            entrances(parent) as own,
        ):
            single = Server(process.port(), [process.process])
            for name in filter(is_wanted, APPLICATIONS):
                found[name] = _measure_application(own, port, single, name, styles, rounds, operations)
                for title, costs in found[name].items():
                    ratios = (f"{way} {median(costs.to_direct(way)):.2f}" for way in (FOLLOWER, PROXY))
                    log(f"{name + ', ' + title:<26} {', '.join(ratios)} times the leader's direct time")
    except ErrorReply as error:
        log(f"! not measured, because WAITAOF needs Redis 7.2 or newer: {error}")
        return {}
    return found


def _measure_application(
    own: Entrances,
    redis_port: int,
    single: Server,
    name: str,
    styles: dict[str, Style],
    rounds: int,
    operations: int,
) -> dict[str, Costs]:
    """Return the costs by style, after twice as many operations that create the application's data."""
    operation = APPLICATIONS[name]
    rng = Random(name)
    filling = [*map(chunk_of, _batches(operation, rng, 32, 2 * operations))]
    for port in (own.ports[DIRECT], redis_port, single.port):
        with Driver(port, 8, LOGIN) as driver:
            driver.run(filling)
    found = {title: Costs() for title in styles}
    for title, style in styles.items():
        costs = found[title]
        count = operations // ALONE_SHARE if style.connections == 1 else operations
        for _ in range(rounds):
            # Each way gets new operations. Repeated ones would often change nothing, and need no entry.
            for way in own.ports:
                load = [*map(chunk_of, _batches(operation, rng, style.depth, count))]
                costs.samples.setdefault(way, []).append(own.sample(way, load, style))
            load = [_with_wait(each, style) for each in _batches(operation, rng, style.depth, count)]
            with Driver(redis_port, style.connections, LOGIN) as driver:
                costs.redis_per_second.append(len(load) * style.depth / driver.run(load))
            load = [*map(chunk_of, _batches(operation, rng, style.depth, count))]
            redis_us, _ = workloads.cpu_us(single, load, style.connections)
            costs.redis_us.append(redis_us / (len(load) * style.depth))
    return found


def plain(costs: Costs) -> dict[str, object]:
    """Return the results of one application in one style as JSON can hold them."""
    samples = {way: [sample._asdict() for sample in rounds] for way, rounds in costs.samples.items()}
    return {**samples, "redis_per_second": costs.redis_per_second, "redis_us": costs.redis_us}


def goals(found: Results) -> list[tuple[Goal, float]]:
    """Return the goals with their values."""
    return [
        (
            Goal(f"follower, multiplexed {name}: operations in an entry", PER_ENTRY, is_minimum=True),
            median(sample.per_entry for sample in found[name]["multiplexed"].samples[FOLLOWER]),
        )
        for name in WITH_TRANSACTIONS
        if name in found
    ]


def _median(values: Sequence[float], digits: int) -> str:
    return f"{median(values):.{digits}f}"


def _means(values: Iterable[Sequence[float]]) -> list[float]:
    """Return the geometric mean of several applications in each round."""
    return [*map(geometric_mean, zip(*values, strict=True))]


def _time_table(found: Results, title: str) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the CPU times in one style."""
    heads = [f"{title}: µs", *(f"leader, {name}" for name in NAMES.values()), "the proxy itself"]
    rows = []
    for name, styles in found.items():
        samples = styles[title].samples
        times = [[sample.leader_us for sample in samples[way]] for way in NAMES]
        times.append([sample.proxy_us for sample in samples[PROXY]])
        rows.append([name, *(_median(each, 0) for each in times)])
    if rows:
        means = (mean_to_direct(found, title, way) for way in NAMES)
        rows.append(["mean ratio to direct", *(_median(each, 2) for each in means), ""])
    return heads, rows


def _rate_table(found: Results, title: str) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the throughputs in one style, relative to the replicated Redis."""
    ratios = {name: [styles[title].to_redis(way) for way in NAMES] for name, styles in found.items()}
    rows = [[name, *(_median(each, 2) for each in row)] for name, row in ratios.items()]
    if rows:
        means = map(_means, zip(*ratios.values(), strict=True))
        rows.append(["geometric mean", *(_median(each, 2) for each in means)])
    return [f"{title}: throughput to Redis with WAITAOF", *NAMES.values()], rows


def mean_to_direct(found: Results, title: str, way: str) -> list[float]:
    """Return the leader's CPU time on a way to that for direct clients: the mean of each round."""
    return _means(styles[title].to_direct(way) for styles in found.values())


def mean_rate(found: Results, title: str) -> list[float]:
    """Return the proxy's throughput to that of the replicated Redis: the mean of each round."""
    return _means(styles[title].to_redis(PROXY) for styles in found.values())


def answers(found: Results) -> list[tuple[list[str], list[list[str]]]]:
    """Return the heads and the rows of all tables, with medians."""
    return [table(found, title) for table in (_time_table, _rate_table) for title in STYLES]
