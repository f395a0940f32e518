"""Pauses: latency over time at a fixed, modest rate, while a server does its own work on a large state.

A fifth of the keys are small hashes, and the others are strings. One hash and one sorted set have as many
elements as there are small hashes. The requests are those of the workloads `cache` and `sessions`. They are
sent on schedule, and their latency counts from the scheduled moment. So a pause counts for every request that
it delays.
"""

import asyncio
import gc
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import hiredis

from bench.cost import Server, ironkv
from bench.driver import TIMEOUT_S, Driver, Request, chunk_of
from bench.goals import Goal
from bench.servers import FSYNC_ALWAYS, redis
from bench.workloads import APPLICATIONS
from ironkv.admin.client.connection import Client, info
from ironkv.testing import wait_for

RATE: Final = 1_000
"""Operations per second."""
CONNECTIONS: Final = 16
EVENT_S: Final = 1
"""Seconds from the start of a phase to its event."""
STEP_S: Final = 0.1
"""Seconds for which the timeline has one value."""
EXPIRY: Final = "mass expiry"
EVENTS: Final[dict[str, list[Request]]] = {
    "nothing": [],
    "snapshot": [("HSET", "hash", "f", 1), ("ZADD", "zset", 1, "m"), ("BGSAVE",)],
    EXPIRY: [],
    "UNLINK": [("UNLINK", "hash", "zset")],
    "FLUSHALL": [("FLUSHALL", "ASYNC")],
}
"""Requests that begin each phase. A fifth of the keys expire by themselves, within one second."""
GOALS: Final = {
    "snapshot": Goal("worst latency during a snapshot with large values", 30, " ms"),
    "UNLINK": Goal("worst latency after UNLINK of large values", 20, " ms"),
}
OWN: Final = "IronKV"
_MORE: Final = sentinel("_MORE")


class Phase(NamedTuple):
    """Latencies in ms around one event."""

    median: float
    p99: float
    worst: float
    timeline: list[float]
    """Worst latency of the requests that were due in each `STEP_S`."""


class Latencies(NamedTuple):
    """Results of one run."""

    keys: int
    """Keys that each server has held."""
    phases: dict[str, dict[str, Phase]]
    """Phases by server and event."""


class _ScheduledConnection(asyncio.Protocol):
    """Connection that records when each request was due, and how late its reply came, both in seconds."""

    def __init__(self, latencies: list[tuple[float, float]]) -> None:
        self._latencies = latencies
        self._reader = hiredis.Reader(notEnoughData=_MORE)
        self.due: deque[float] = deque()

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        for reply in iter(self._reader.gets, _MORE):
            if isinstance(reply, Exception):
                raise SystemExit(f"a server has refused a request: {reply}")
            due = self.due.popleft()
            self._latencies.append((due, time.monotonic() - due))


async def _run_phase(port: int, seconds: int, event: list[Request]) -> Phase:
    loop = asyncio.get_running_loop()
    rng = Random(1)
    operations = APPLICATIONS["cache"], APPLICATIONS["sessions"]
    load = [chunk_of(rng.choice(operations)(rng)) for _ in range(RATE * seconds)]
    latencies: list[tuple[float, float]] = []
    connections = [
        await loop.create_connection(lambda: _ScheduledConnection(latencies), "127.0.0.1", port)
        for _ in range(CONNECTIONS)
    ]
    # The latency of the event's own requests does not count.
    operator = await loop.create_connection(lambda: _ScheduledConnection([]), "127.0.0.1", port)
    began = time.monotonic()
    for number, chunk in enumerate(load):
        due = began + number / RATE
        await asyncio.sleep(due - time.monotonic())
        if number == RATE * EVENT_S and event:
            operator[1].due.extend([due] * len(event))
            operator[0].write(chunk_of(event).data)
        transport, connection = connections[number % CONNECTIONS]
        connection.due.extend([due] * chunk.replies)
        transport.write(chunk.data)
    for transport, connection in (*connections, operator):
        while connection.due:
            if time.monotonic() - connection.due[0] > TIMEOUT_S:
                raise SystemExit(f"a server has not replied for {TIMEOUT_S} s")
            await asyncio.sleep(0.01)
        transport.close()
    timeline = [0.0] * round(seconds / STEP_S)
    for due, latency_s in latencies:
        step = int((due - began) / STEP_S)
        timeline[step] = max(timeline[step], 1000 * latency_s)
    ordered = sorted(1000 * latency_s for _, latency_s in latencies)
    return Phase(ordered[len(ordered) // 2], ordered[int(0.99 * len(ordered))], ordered[-1], timeline)


def _in_bulk(head: Request, pairs: Iterator[Request]) -> Iterator[Request]:
    """Yield requests that begin with `head`, and have a hundred pairs each."""
    while some := [*islice(pairs, 100)]:
        yield [*head, *chain.from_iterable(some)]


def _load(port: int, requests: Iterable[Request], per_chunk: int = 500) -> None:
    left = iter(requests)
    with Driver(port, 4) as driver:
        driver.run(map(chunk_of, iter(lambda: [*islice(left, per_chunk)], [])))


def _takes_snapshot(port: int) -> bool:
    with Client("127.0.0.1", port, timeout=60) as client:
        return info(client.call("INFO", "persistence"))["rdb_bgsave_in_progress"] != "0"


def _wait_for_snapshots(server: Server) -> None:
    """Wait until no node takes a snapshot. A follower's snapshot would count as a pause of the next event."""
    ports = server.port, *server.follower_ports
    wait_for(lambda: not any(map(_takes_snapshot, ports)), "the snapshots end", 120)


def fill(port: int, keys: int) -> None:
    """Give a server its keys and its two large values."""
    fifth = keys // 5
    _load(port, _in_bulk(("MSET",), ((f"s:{i}", "v" * 100) for i in range(4 * fifth))), 5)
    _load(port, (("HSET", f"h:{i}", *(x for f in range(10) for x in (f"field{f}", i))) for i in range(fifth)))
    _load(port, _in_bulk(("HSET", "hash"), ((f"f{i}", i) for i in range(fifth))), 5)
    _load(port, _in_bulk(("ZADD", "zset"), ((i, f"m{i}") for i in range(fifth))), 5)


def _prepare_expiry(port: int, count: int) -> None:
    """Give so many keys the same deadline, and return `EVENT_S` before it."""
    began = time.monotonic()
    _load(port, (("EXPIRE", f"s:{i}", 3600) for i in range(count // 10)))
    loading_s = 10 * (time.monotonic() - began)
    at_s = time.time() + 2 * loading_s + EVENT_S
    _load(port, (("PEXPIREAT", f"s:{i}", int(1000 * at_s)) for i in range(count)))
    if time.time() > at_s:
        raise SystemExit("keys have expired before all had their deadline: repeat the measurement")
    time.sleep(max(0.0, at_s - EVENT_S - time.time()))


def run_phases(server: Server, keys: int, seconds: int) -> dict[str, Phase]:
    """Run a phase of so many seconds for each event, on a server that `fill` has prepared."""
    phases = {}
    for name, event in EVENTS.items():
        _wait_for_snapshots(server)
        if name == EXPIRY:
            _prepare_expiry(server.port, keys // 5)
        gc.disable()  # a collection in this process would count as a pause of the server
        try:
            phases[name] = asyncio.run(_run_phase(server.port, seconds, event))
        finally:
            gc.enable()
    return phases


def median_phases(rounds: list[dict[str, Phase]]) -> dict[str, Phase]:
    """Return for each event the phase whose worst latency is the median of the rounds.

    One stall of the machine or its disk decides the worst latency of a round: even a Redis without any event
    has shown 140 ms. A pause that the event causes appears in every round.
    """
    medians = {}
    for name in EVENTS:
        ordered = sorted((phases[name] for phases in rounds), key=lambda phase: phase.worst)
        medians[name] = ordered[len(ordered) // 2]
    return medians


def measure(parent: Path, rounds: int, keys: int, seconds: int, log: Callable[[str], None]) -> Latencies:
    """In each round, run all phases on a new cluster, and then on one Redis with `appendfsync always`."""
    found: dict[str, list[dict[str, Phase]]] = {OWN: [], "Redis": []}

    def run_round(title: str, server: Server) -> None:
        fill(server.port, keys)
        phases = run_phases(server, keys, seconds)
        found[title].append(phases)
        worst = ", ".join(f"{name} {phase.worst:.0f}" for name, phase in phases.items())
        log(f"{title}, worst latency in ms: {worst}")

    for _ in range(rounds):
        with ironkv(parent, is_filled=False) as own:
            run_round(OWN, own)
        with redis(parent, *FSYNC_ALWAYS) as other:
            run_round("Redis", Server(other.port(), [other.process]))
    return Latencies(keys, {server: median_phases(each) for server, each in found.items()})


def plain(found: Latencies) -> dict[str, object]:
    """Return the results as JSON can hold them."""
    phases = {
        server: {name: phase._asdict() for name, phase in of_server.items()}
        for server, of_server in found.phases.items()
    }
    return {"keys": found.keys, "phases": phases}


def goals(found: Latencies) -> list[tuple[Goal, float]]:
    """Return the goals with their values."""
    return [(goal, found.phases[OWN][name].worst) for name, goal in GOALS.items()]


def answers(found: Latencies) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    heads = [f"{server}: {what}" for server in found.phases for what in ("median", "p99", "worst")]
    rows = []
    for name in EVENTS:
        phases = [of_server[name] for of_server in found.phases.values()]
        rows.append([name, *(f"{ms:.1f}" for each in phases for ms in (each.median, each.p99, each.worst))])
    return [f"ms, with {found.keys:,} keys", *heads], rows
