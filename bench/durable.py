"""Durable peer: the rate of SET beside a Redis that makes the same promise as IronKV.

That is a primary with two replicas, all with `appendfsync always`, and `WAITAOF 1 1 0` behind each write. The
client then knows that two of three servers have the write on disk. It sends both requests at once.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

from bench.cost import ironkv
from bench.driver import Driver, chunk_of
from bench.goals import Goal
from bench.servers import FSYNC_ALWAYS, KEYS, VALUE_BYTES, redis
from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import wait_for

CLIENTS: Final = (50, 200)
WAIT: Final = ("WAITAOF", 1, 1, 0)


@dataclass(slots=True)
class Rates:
    """Requests or jobs per second, a value for each round."""

    ironkv: list[float] = field(default_factory=list)
    redis: list[float] = field(default_factory=list)

    @property
    def ratios(self) -> list[float]:
        return [own / its for own, its in zip(self.ironkv, self.redis, strict=True)]


@contextmanager
def replicated_redis(parent: Path) -> Iterator[int]:
    """Run a primary with two replicas, and yield its port once both have a write on disk."""
    with ExitStack() as running:
        port = running.enter_context(redis(parent, *FSYNC_ALWAYS, "--repl-diskless-sync-delay", "0")).port()
        for _ in range(2):
            running.enter_context(redis(parent, *FSYNC_ALWAYS, "--replicaof", "127.0.0.1", str(port)))
        with Client("127.0.0.1", port, timeout=60) as client:

            def is_replicated() -> bool:
                client.call("SET", "ready", "1")
                return client.call("WAITAOF", 1, 2, 200) == [1, 2]

            wait_for(is_replicated, "two replicas of redis-server")
        yield port


def compare(own_port: int, redis_port: int, clients: int, rounds: int, requests: int) -> Rates:
    """Send the same SETs to IronKV and to a `replicated_redis` in turns, and return the throughputs."""
    rng = Random(1)
    writes = [("SET", f"key:{rng.randrange(KEYS):012d}", "x" * VALUE_BYTES) for _ in range(requests)]
    plain = [chunk_of([each]) for each in writes]
    waiting = [chunk_of([each, WAIT]) for each in writes]
    rates = Rates()
    with Driver(own_port, clients) as own, Driver(redis_port, clients) as other:
        own.run(plain)
        other.run(waiting)
        for _ in range(rounds):
            rates.ironkv.append(requests / own.run(plain))
            rates.redis.append(requests / other.run(waiting))
    return rates


def measure(parent: Path, rounds: int, requests: int, log: Callable[[str], None]) -> dict[int, Rates]:
    """Return the rates by number of clients; nothing if this redis-server lacks WAITAOF."""
    found = {}
    try:
        with replicated_redis(parent) as port, ironkv(parent, is_filled=False) as cluster:
            for clients in CLIENTS:
                rates = found[clients] = compare(cluster.port, port, clients, rounds, requests)
                log(f"SET, {clients} connections: {median(rates.ratios):.2f} of the rate of replicated redis")
    except ErrorReply as error:
        log(f"! not measured, because WAITAOF needs Redis 7.2 or newer: {error}")
        return {}
    return found


def goals(found: dict[int, Rates]) -> list[tuple[Goal, float]]:
    """Return the goals with their values."""
    return [
        (
            Goal(f"SET, {clients} connections, to replicated redis with WAITAOF", 1.2, is_minimum=True),
            median(rates.ratios),
        )
        for clients, rates in found.items()
    ]


def answers(found: dict[int, Rates]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["SET on two of three disks", "IronKV", "redis with WAITAOF"], [
        [f"{clients} connections", f"{median(rates.ironkv):,.0f}/s", f"{median(rates.redis):,.0f}/s"]
        for clients, rates in found.items()
    ]
