"""Data sets: memory for typical keys on one node, beside redis-server.

Each data set is loaded in two halves. The growth of the process during the second half is the cost of the
data, because buffers and caches are mostly full by then.

Two things would still change it by up to 16 MB, which is more than the data of some sets: the copy of the
write-ahead log, which grows and is dropped in turns, and the free pages of the allocator. So both servers
get MEMORY PURGE first.
"""

import re
import time
from collections.abc import Callable
from pathlib import Path
from statistics import geometric_mean
from typing import Final, NamedTuple

from bench.driver import Chunk, Driver, Request, chunk_of
from bench.goals import Goal
from bench.servers import redis
from ironkv.admin.client.connection import Client
from ironkv.testing import Server

CHUNK: Final = 500
SETTLE_S: Final = 0.5
"""Seconds in which a server returns the memory of its buffers."""
MEAN: Final = Goal("memory of the typical data sets, to redis: geometric mean", 1.5)


class DataSet(NamedTuple):
    """Items of one kind."""

    requests: int
    """Requests in each half."""
    request: Callable[[int], Request]
    items: int = 1
    """Items that a request adds."""
    is_typical: bool = True
    """Whether it counts for the mean and the table of typical keys.

    A compressed collection does not, because its contents decide.
    """

    def load(self, numbers: range) -> list[Chunk]:
        """Return the requests with these numbers, in pipelines."""
        return [
            chunk_of([*map(self.request, numbers[at : at + CHUNK])]) for at in range(0, len(numbers), CHUNK)
        ]


def _pairs(count: int, pair: Callable[[int], tuple[object, object]]) -> list[object]:
    return [word for number in range(count) for word in pair(number)]


def _ids(first: int, count: int) -> range:
    return range(1_000_000 + first, 1_000_000 + first + count)


DATA_SETS: Final = {
    "string of 100 bytes": DataSet(400_000, lambda i: ("SET", f"page:{i:012}", f"{i:0100}")),
    "string of 100 bytes with a TTL": DataSet(
        400_000, lambda i: ("SET", f"session:{i:012}", f"{i:0100}", "EX", 100_000 + i % 3600)
    ),
    "counter": DataSet(400_000, lambda i: ("INCRBY", f"count:{i}", i)),
    "hash of 10 fields": DataSet(
        100_000, lambda i: ("HSET", f"user:{i}", *_pairs(10, lambda f: (f"field{f}", f"value-{i}-{f}")))
    ),
    "set of 20 integers": DataSet(50_000, lambda i: ("SADD", f"tags:{i}", *range(i, i + 20))),
    "sorted set of 20": DataSet(
        50_000, lambda i: ("ZADD", f"rl:{i}", *_pairs(20, lambda f: (i + f, f"m{i}-{f}")))
    ),
    "list of 20": DataSet(50_000, lambda i: ("RPUSH", f"q:{i}", *(f"item-{i}-{f}" for f in range(20)))),
    "set of 300 integers": DataSet(10_000, lambda i: ("SADD", f"tags:{i}", *_ids(i, 300)), is_typical=False),
    "list of 500 integers": DataSet(10_000, lambda i: ("RPUSH", f"q:{i}", *_ids(i, 500)), is_typical=False),
    "hash of 200 fields": DataSet(
        10_000, lambda i: ("HSET", f"h:{i}", *_pairs(200, lambda f: (f"f{f}", i + f))), is_typical=False
    ),
    "sorted set of 100": DataSet(
        10_000, lambda i: ("ZADD", f"z:{i}", *_pairs(100, lambda f: (i + f, f"m{i}-{f}"))), is_typical=False
    ),
    "member of a large sorted set": DataSet(
        5_000, lambda i: ("ZADD", "board", *_pairs(100, lambda f: (i * 100 + f, f"player:{i}-{f}"))), 100
    ),
    "field of a large hash": DataSet(
        5_000, lambda i: ("HSET", "large", *_pairs(100, lambda f: (f"field:{i}-{f}", i + f))), 100
    ),
    "stream entry of 2 fields": DataSet(
        200_000, lambda i: ("XADD", "events", "*", "type", "click", "user", i)
    ),
}


class Sizes(NamedTuple):
    """Bytes for an item."""

    ironkv: float
    redis: float

    @property
    def ratio(self) -> float:
        return self.ironkv / self.redis


def purge(client: Client) -> None:
    """Let a server free its caches and buffers."""
    client.call("MEMORY", "PURGE")
    time.sleep(SETTLE_S)
    client.call("MEMORY", "PURGE")


def _held(port: int, process: int) -> int:
    """Return the private resident bytes of a server, after it has freed what it can."""
    with Client("127.0.0.1", port, timeout=120) as client:
        client.call("SAVE")  # otherwise a snapshot may be due, and its buffers would count as data
        purge(client)
    resident_kb = re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{process}/status").read_text())[0]
    return 1024 * int(resident_kb)


def measure(
    parent: Path, scale: float, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> dict[str, Sizes]:
    """Load each data set into new servers. `scale` is the share of its requests that is sent."""
    found = {}
    for name in filter(is_wanted, DATA_SETS):
        data = DATA_SETS[name]
        count = max(1, int(data.requests * scale) // CHUNK) * CHUNK
        with Server(parent=parent) as node, redis(parent) as other:
            servers = {node.port: node.start().pid, other.port(): other.process}
            sizes = []
            for half in (0, count):
                load = data.load(range(half, half + count))
                for port in servers:
                    with Driver(port, 1) as driver:
                        driver.run(load)
                sizes.append([_held(port, process) for port, process in servers.items()])
        growths = (max(after - before, 1) for before, after in zip(*sizes, strict=True))
        found[name] = Sizes(*(growth / (count * data.items) for growth in growths))
        log(f"{name:<32} {found[name].ratio:.1f} times the memory of redis")
    return found


def typical(found: dict[str, Sizes]) -> dict[str, Sizes]:
    """Return the results of the typical data sets."""
    return {name: sizes for name, sizes in found.items() if DATA_SETS[name].is_typical}


def goals(found: dict[str, Sizes]) -> list[tuple[Goal, float]]:
    """Return the goal with its value; none unless all data sets were measured."""
    if found.keys() != DATA_SETS.keys():
        return []
    return [(MEAN, geometric_mean(sizes.ratio for sizes in typical(found).values()))]


def answers(found: dict[str, Sizes]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["memory for one", "IronKV", "Redis", "ratio"], [
        [name, f"{sizes.ironkv:,.0f} bytes", f"{sizes.redis:,.0f} bytes", f"{sizes.ratio:.1f}"]
        for name, sizes in found.items()
    ]
