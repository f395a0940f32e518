"""Workloads: CPU time for the mixed requests of typical applications, beside redis-server with fsync.

As in production, the clients log in as a user with a key pattern, and two workers wait in BRPOP. They connect
to the leader itself. The result is the leader's CPU time for an operation, as a multiple of Redis's CPU time.
Unlike throughput, this ratio hardly depends on the load generator.
"""

import hashlib
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from statistics import geometric_mean, median
from typing import Final, NamedTuple

from bench.cost import Server, ironkv
from bench.driver import Chunk, Driver, Request, chunk_of
from bench.goals import Goal
from bench.servers import FSYNC_ALWAYS, redis
from ironkv.admin.client.connection import Client

type Operation = Callable[[Random], list[Request]]
"""Returns the requests of one operation of an application."""

KEYS: Final = 20_000
LOGIN: Final = ("AUTH", "app", "secret")
RELEASE: Final = (
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
)
RELEASE_SHA: Final = hashlib.sha1(RELEASE.encode(), usedforsecurity=False).hexdigest()
SETUP: Final = (
    ("ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@all", "-@dangerous"),
    ("SCRIPT", "LOAD", RELEASE),
    ("XGROUP", "CREATE", "app:events", "g", "$", "MKSTREAM"),
)
WAITING: Final = ("BRPOP", "app:rare", 0)


def _key(rng: Random, kind: str) -> str:
    """Return one of `KEYS` keys. A few of them are used much more often than the others."""
    return f"app:{kind}:{int(KEYS * rng.random() ** 3)}"


def _cache(rng: Random) -> list[Request]:
    if (dice := rng.random()) < 0.15:
        page = "x" * rng.choice((80, 300, 1500, 4000))
        return [("SET", _key(rng, "page"), page, "EX", rng.randrange(300, 3600))]
    return [("MGET", *(_key(rng, "page") for _ in range(8))) if dice < 0.25 else ("GET", _key(rng, "page"))]


def _sessions(rng: Random) -> list[Request]:
    key = _key(rng, "session")
    if rng.random() < 0.3:
        fields = [word for number in range(10) for word in (f"field{number}", rng.getrandbits(64))]
        return [("HSET", key, *fields), ("EXPIRE", key, 1800)]
    return [("HGETALL", key), ("EXPIRE", key, 1800)]


def _limiter(rng: Random) -> list[Request]:
    if rng.random() < 0.5:
        key = _key(rng, "count")
        return [("MULTI",), ("INCR", key), ("EXPIRE", key, 60, "NX"), ("EXEC",)]
    key = _key(rng, "window")
    return [
        ("MULTI",),
        ("ZADD", key, rng.random() * 1e9, rng.getrandbits(48)),
        ("ZREMRANGEBYRANK", key, 0, -21),
        ("ZCARD", key),
        ("EXPIRE", key, 60),
        ("EXEC",),
    ]


def _queue(rng: Random) -> list[Request]:
    key = f"app:queue:{rng.randrange(4)}"
    if rng.random() < 0.5:
        return [("MULTI",), ("SADD", "app:queues", key), ("LPUSH", key, "j" * 250), ("EXEC",)]
    return [("RPOP", key), ("INCR", "app:processed"), ("LLEN", key)]


def _leaderboard(rng: Random) -> list[Request]:
    player = _key(rng, "player")
    dice = rng.random()
    if dice < 0.4:
        return [("ZINCRBY", "app:board", round(rng.random() * 10, 2), player)]
    if dice < 0.7:
        return [("ZREVRANK", "app:board", player), ("ZSCORE", "app:board", player)]
    return [("ZREVRANGE", "app:board", 0, 19, "WITHSCORES")]


def _events(rng: Random) -> list[Request]:
    if (dice := rng.random()) < 0.8:
        entry = "type", "click", "user", rng.randrange(KEYS), "page", "p" * 40
        return [("XADD", "app:events", "MAXLEN", "~", 10_000, "*", *entry)]
    if dice < 0.9:
        return [("XREADGROUP", "GROUP", "g", "c", "COUNT", 10, "NOACK", "STREAMS", "app:events", ">")]
    return [("XREVRANGE", "app:events", "+", "-", "COUNT", 20)]


def _counters(rng: Random) -> list[Request]:
    user = rng.randrange(1_000_000)
    return [
        ("HINCRBY", _key(rng, "stats"), f"hour{rng.randrange(24)}", 1),
        ("PFADD", f"app:visitors:{rng.randrange(50)}", user),
        ("SETBIT", "app:active", user, 1),
        ("SADD", _key(rng, "tags"), rng.randrange(40)),
    ]


def _locks(rng: Random) -> list[Request]:
    key = _key(rng, "lock")
    token = rng.getrandbits(64)
    return [("SET", key, token, "NX", "PX", 5000), ("EVALSHA", RELEASE_SHA, 1, key, token)]


APPLICATIONS: Final[dict[str, Operation]] = {
    "cache": _cache,
    "sessions": _sessions,
    "rate limiter": _limiter,
    "queue": _queue,
    "leaderboard": _leaderboard,
    "events": _events,
    "counters": _counters,
    "locks": _locks,
}
WORKLOADS: Final[dict[str, Operation]] = {
    "SET": lambda rng: [("SET", _key(rng, "string"), "x" * 64)],
    "GET": lambda rng: [("GET", _key(rng, "string"))],
    **APPLICATIONS,
}


class Style(NamedTuple):
    """Way in which clients send their operations."""

    connections: int
    depth: int
    """Operations that a connection sends at once."""
    mean: Goal


STYLES: Final = {
    "plain": Style(32, 1, Goal("leader's CPU time to redis: plain applications, geometric mean", 5.6)),
    "multiplexed": Style(
        8, 16, Goal("leader's CPU time to redis: multiplexed applications, geometric mean", 7.7)
    ),
}
"""ioredis, Lettuce and StackExchange.Redis multiplex by themselves.

The goals are values that IronKV has reached. design/costs-and-memory.md says why there is no higher goal.
"""
WORST: Final = Goal("leader's CPU time to redis: worst application", 14.3)


@dataclass(slots=True)
class Times:
    """CPU time for an operation in µs, a value for each round."""

    leader: list[float] = field(default_factory=list)
    all_nodes: list[float] = field(default_factory=list)
    redis: list[float] = field(default_factory=list)

    @property
    def ratios(self) -> list[float]:
        return [own / other for own, other in zip(self.leader, self.redis, strict=True)]


type Results = dict[str, dict[str, Times]]
"""Times by workload and style."""


def chunks(operation: Operation, rng: Random, depth: int, operations: int) -> list[Chunk]:
    """Return about so many operations, `depth` in each chunk."""
    return [
        chunk_of([request for _ in range(depth) for request in operation(rng)])
        for _ in range(operations // depth)
    ]


@contextmanager
def prepared(port: int) -> Iterator[None]:
    """Give a server the user, the script, the consumer group and the waiting workers of the workloads."""
    with Client("127.0.0.1", port, timeout=60) as client, ExitStack() as workers:
        for request in SETUP:
            client.call(*request)
        for _ in range(2):
            worker = workers.enter_context(socket.create_connection(("127.0.0.1", port)))
            worker.sendall(chunk_of([WAITING]).data)
        yield


def cpu_us(server: Server, load: list[Chunk], connections: int) -> tuple[float, float]:
    """Return the µs of CPU time for a load: of the process that serves it, and of all processes."""
    leader = Server(server.port, server.processes[:1])
    with Driver(server.port, connections, LOGIN) as driver:
        own = leader.cpu_us()
        total = server.cpu_us()
        driver.run(load)
        return leader.cpu_us() - own, server.cpu_us() - total


def measure(
    parent: Path, rounds: int, operations: int, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> Results:
    """Run each workload on both servers in turns, after twice as many operations that create its data."""
    found: Results = {}
    with ironkv(parent, is_filled=False) as own, redis(parent, *FSYNC_ALWAYS) as process:
        other = Server(process.port(), [process.process])
        with prepared(own.port), prepared(other.port):
            for name in filter(is_wanted, WORKLOADS):
                operation = WORKLOADS[name]
                rng = Random(name)
                load = chunks(WORKLOADS["SET"] if name == "GET" else operation, rng, 32, 2 * operations)
                for server in (own, other):
                    cpu_us(server, load, 8)
                for title, style in STYLES.items():
                    times = found.setdefault(name, {})[title] = Times()
                    for _ in range(rounds):
                        load = chunks(operation, rng, style.depth, operations)
                        leader, all_nodes = cpu_us(own, load, style.connections)
                        times.leader.append(leader / operations)
                        times.all_nodes.append(all_nodes / operations)
                        times.redis.append(cpu_us(other, load, style.connections)[0] / operations)
                    log(f"{name + ', ' + title:<26} {median(times.ratios):.1f} times the CPU time of redis")
    return found


def goals(found: Results) -> list[tuple[Goal, float]]:
    """Return the goals with their values; none unless all applications were measured."""
    if not found.keys() >= APPLICATIONS.keys():
        return []
    ratios = {title: [median(found[name][title].ratios) for name in APPLICATIONS] for title in STYLES}
    means = [(style.mean, geometric_mean(ratios[title])) for title, style in STYLES.items()]
    return [*means, (WORST, max(map(max, ratios.values())))]


def answers(found: Results) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["µs for an operation", "leader", "all nodes", "redis", "leader to redis"], [
        [
            f"{name}, {title}",
            *(f"{median(each):.1f}" for each in (times.leader, times.all_nodes, times.redis)),
            f"{median(times.ratios):.1f}",
        ]
        for name, styles in found.items()
        for title, times in styles.items()
    ]
