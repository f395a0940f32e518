"""Data sets: memory for typical keys on one node, beside redis-server.

Each data set is loaded in two halves. The growth of the process during the second half is the cost of the
data, because buffers and caches are mostly full by then.

Two things would still change it by up to 16 MB, which is more than the data of some sets: the copy of the
write-ahead log, which grows and is dropped in turns, and the free pages of the allocator. So both servers
get MEMORY PURGE first.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from pathlib import Path
from statistics import geometric_mean
from typing import Final, NamedTuple

from bench.driver import Driver, Request, chunk_of
from bench.servers import redis
from bench.targets import Target
from ironkv.admin.client.connection import Client
from ironkv.testing import Server

CHUNK: Final = 500
SETTLE_S: Final = 0.5
"""Seconds in which a server returns the memory of its buffers."""
MEAN: Final = Target("memory of the data sets, to redis: geometric mean", 2.2, 1.5, smaller_is_better=True)
"""Limit for the typical data sets. It is a tenth above the 2.0 that versions 0.6 and 0.7 both have."""


class DataSet(NamedTuple):
    """Items of one kind."""

    requests: int
    """Requests in each half."""
    request: Callable[[int], Request]
    at_most: float
    """Limit of its memory, as a multiple of Redis's."""
    items: int = 1
    """Items that a request adds."""
    is_typical: bool = True
    """Whether it counts for the mean. A compressed collection does not, because its contents decide."""


def _pairs(count: int, pair: Callable[[int], tuple[object, object]]) -> list[object]:
    return [word for number in range(count) for word in pair(number)]


def _ids(first: int, count: int) -> range:
    return range(1_000_000 + first, 1_000_000 + first + count)


DATA_SETS: Final = {
    "string of 100 bytes": DataSet(400_000, lambda i: ("SET", f"page:{i:012}", f"{i:0100}"), 1.8),
    "string of 100 bytes with a TTL": DataSet(
        400_000, lambda i: ("SET", f"session:{i:012}", f"{i:0100}", "EX", 100_000 + i % 3600), 2.0
    ),
    "counter": DataSet(400_000, lambda i: ("INCRBY", f"count:{i}", i), 3.5),
    "hash of 10 fields": DataSet(
        100_000, lambda i: ("HSET", f"user:{i}", *_pairs(10, lambda f: (f"field{f}", f"value-{i}-{f}"))), 1.6
    ),
    "set of 20 integers": DataSet(50_000, lambda i: ("SADD", f"tags:{i}", *range(i, i + 20)), 2.5),
    "sorted set of 20": DataSet(
        50_000, lambda i: ("ZADD", f"rl:{i}", *_pairs(20, lambda f: (i + f, f"m{i}-{f}"))), 1.8
    ),
    "list of 20": DataSet(50_000, lambda i: ("RPUSH", f"q:{i}", *(f"item-{i}-{f}" for f in range(20))), 1.6),
    "set of 300 integers": DataSet(
        2_000, lambda i: ("SADD", f"tags:{i}", *_ids(i, 300)), 5, is_typical=False
    ),
    "list of 500 integers": DataSet(2_000, lambda i: ("RPUSH", f"q:{i}", *_ids(i, 500)), 4, is_typical=False),
    "hash of 200 fields": DataSet(
        2_000, lambda i: ("HSET", f"h:{i}", *_pairs(200, lambda f: (f"f{f}", i + f))), 4, is_typical=False
    ),
    "sorted set of 100": DataSet(
        4_000,
        lambda i: ("ZADD", f"z:{i}", *_pairs(100, lambda f: (i + f, f"m{i}-{f}"))),
        4,
        is_typical=False,
    ),
    "member of a large sorted set": DataSet(
        5_000, lambda i: ("ZADD", "board", *_pairs(100, lambda f: (i * 100 + f, f"player:{i}-{f}"))), 2.8, 100
    ),
    "field of a large hash": DataSet(
        5_000, lambda i: ("HSET", "large", *_pairs(100, lambda f: (f"field:{i}-{f}", i + f))), 5.5, 100
    ),
    "stream entry of 2 fields": DataSet(
        200_000, lambda i: ("XADD", "events", "*", "type", "click", "user", i), 2.5
    ),
}
"""The data sets by name. Each limit is at least a tenth above the ratio that version 0.6 has published.

A server's resident memory varies by a few MB between runs, so a limit without that margin would fail by
chance. The limits of the collections of 100 to 500 elements are lower, because these are compressed.
"""


class Sizes(NamedTuple):
    """Bytes for an item."""

    ironkv: float
    redis: float

    @property
    def ratio(self) -> float:
        return self.ironkv / self.redis


def _held(port: int, process: int) -> int:
    """Return the private resident bytes of a server, after it has freed what it can."""
    with Client("127.0.0.1", port, timeout=120) as client:
        client.call("SAVE")  # otherwise a snapshot may be due, and its buffers would count as data
        client.call("MEMORY", "PURGE")
        time.sleep(SETTLE_S)
        client.call("MEMORY", "PURGE")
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
                starts = range(half, half + count, CHUNK)
                load = [chunk_of([*map(data.request, range(first, first + CHUNK))]) for first in starts]
                for port in servers:
                    with Driver(port, 1) as driver:
                        driver.run(load)
                sizes.append([_held(port, process) for port, process in servers.items()])
        growths = (max(after - before, 1) for before, after in zip(*sizes, strict=True))
        found[name] = Sizes(*(growth / (count * data.items) for growth in growths))
        log(f"{name:<32} {found[name].ratio:.1f} times the memory of redis")
    return found


def stats(found: dict[str, Sizes]) -> list[tuple[Target, float]]:
    """Return the targets with their values."""
    each = [
        (
            Target(
                f"memory of a {name}, to redis",
                DATA_SETS[name].at_most,
                min(DATA_SETS[name].at_most, MEAN.aim),
                "",
                True,
            ),
            sizes.ratio,
        )
        for name, sizes in found.items()
    ]
    is_complete = len(found) == len(DATA_SETS)
    typical = (sizes.ratio for name, sizes in found.items() if DATA_SETS[name].is_typical)
    return [*each, (MEAN, geometric_mean(typical))] if is_complete else each


def answers(found: dict[str, Sizes]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["memory for one", "IronKV", "Redis", "ratio"], [
        [name, f"{sizes.ironkv:,.0f} bytes", f"{sizes.redis:,.0f} bytes", f"{sizes.ratio:.1f}"]
        for name, sizes in found.items()
    ]
