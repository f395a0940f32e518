"""Commands: CPU time of every data command on one node, also through a proxy, beside redis-server with fsync.

Each request of `bench/commands.txt` is measured on small and on large values, from 50 connections without a
pipeline. A request *grows* if the large values multiply its time, while they hardly change that of Redis.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final, NamedTuple

from bench.cost import Server
from bench.driver import Driver, Request, chunk_of
from bench.goals import Goal
from bench.servers import FSYNC_ALWAYS, redis
from ironkv import testing
from ironkv.admin.client.connection import Client

SIZES: Final = {"small": (10, 2), "large": (5_000, 100)}
"""Elements of a value, and repetitions of the arguments that a request may repeat."""
STRING_BYTES: Final = 20
"""Bytes of a string for each element of a collection."""
PAYLOADS: Final = {"PAYLOAD": "hash", "STREAM_PAYLOAD": "stream"}
"""Word of a request -> the key whose DUMP takes its place."""
CONNECTIONS: Final = 50
ROUND_US: Final = 20_000
"""CPU time of the node above which a round has fewer requests than connections."""
RATIO_MAX: Final = 10
GROWTH_MAX: Final = 3
CLIFFS: Final = Goal(f"requests that take over {RATIO_MAX} times as long as in redis, or grow", 0)
ROUNDS_FACTOR: Final = 3
"""Multiple of the usual number of rounds. A round here takes only milliseconds, and varies by a third."""


class Case(NamedTuple):
    """A line of `bench/commands.txt`."""

    request: str
    before: list[str]
    """Requests that make it do its work. They are not measured."""
    exception: str
    """Name of the documented exception that allows it a cliff, if there is one."""


class Times(NamedTuple):
    """CPU time of a request in µs."""

    own: float
    redis: float
    proxied: float
    """Time of the proxy and its node together."""


@dataclass(slots=True)
class Result:
    """CPU time of a case by size."""

    case: Case
    us: dict[str, Times]

    @property
    def worst(self) -> float:
        return max(each.own / each.redis for each in self.us.values())

    @property
    def worst_proxied(self) -> float:
        return max(each.proxied / each.redis for each in self.us.values())

    @property
    def grows(self) -> bool:
        own, its, _ = (large / small for small, large in zip(*self.us.values(), strict=True))
        return own > GROWTH_MAX * its and its < 1.5 and "[" not in self.case.request

    @property
    def is_cliff(self) -> bool:
        return self.worst > RATIO_MAX or self.grows


def cases(*, with_options: bool = False) -> Iterator[Case]:
    """Yield a case for each line, and `with_options` another for each further option."""
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        text, _, exception = line.partition("#")
        if text.strip():
            *before, request = (part.strip() for part in text.split(";"))
            for form in islice(_forms(request), None if with_options else 1):
                yield Case(" ".join(form.split()), before, exception.strip())


def _forms(request: str) -> Iterator[str]:
    """Yield a request with the first option of each `<a|b>`, and then with one other option at a time."""
    choices = [part.split("|") for part in re.split("<(.*?)>", request)]
    firsts = [options[0] for options in choices]
    yield "".join(firsts)
    for at, options in enumerate(choices):
        for option in options[1:]:
            yield "".join([*firsts[:at], option, *firsts[at + 1 :]])


def values_of(size: int) -> dict[str, list[Request]]:
    """Return the requests that make each value, by its key."""
    rng = Random(1)
    numbers = range(size)
    members = [f"m{n:05}" for n in numbers]
    others = [f"m{n + size // 2:05}" for n in numbers]
    places = [(13.4 + rng.uniform(-0.05, 0.05), 52.5 + rng.uniform(-0.05, 0.05), each) for each in members]

    def scored(names: list[str]) -> list[object]:
        return [word for n, name in enumerate(names) for word in (n + 0.25, name)]

    return {
        "string": [("SET", "string", rng.randbytes(STRING_BYTES * size))],
        "text": [("SET", "text", rng.randbytes(min(size, 200)))],
        "hll": [("PFADD", "hll", *members)],
        "hll2": [("PFADD", "hll2", *others)],
        "hash": [("HSET", "hash", *(word for each in members for word in (each, 1)))],
        "list": [("RPUSH", "list", *members)],
        "numbers": [("RPUSH", "numbers", *(n * 7_919 % size for n in numbers))],
        "set": [("SADD", "set", *members)],
        "set2": [("SADD", "set2", *others)],
        "few": [("SADD", "few", *members[:5])],
        "zset": [("ZADD", "zset", *scored(members))],
        "zset2": [("ZADD", "zset2", *scored(others))],
        "lex": [("ZADD", "lex", *(word for each in members for word in (0, each)))],
        "geo": [("GEOADD", "geo", *(word for place in places for word in place))],
        "stream": [
            *(("XADD", "stream", f"{n + 1}-0", "type", "click", "user", n) for n in numbers),
            ("XGROUP", "CREATE", "stream", "g", 0),
            ("XREADGROUP", "GROUP", "g", "c", "COUNT", size // 2, "STREAMS", "stream", ">"),
        ],
    }


def payloads_of(client: Client) -> dict[str, Any]:
    """Return the payloads for `request_of`, from a server that has the values."""
    return {word: client.call("DUMP", key) for word, key in PAYLOADS.items()}


def request_of(text: str, number: int, size: tuple[int, int], payloads: Mapping[str, bytes]) -> Request:
    """Return request `number` of a case. The head of `bench/commands.txt` explains the notation."""
    elements, repeats = size
    head, _, rest = text.partition(" [ ")
    repeated, _, tail = rest.partition(" ]")
    words: list[object] = []
    for part, times in ((head, 1), (repeated, repeats), (tail, 1)):
        for step in range(times):
            unique = number * repeats + step
            names = {"i": unique, "m": f"m{unique * 37 % elements:05}", "id": unique % elements + 1}
            filled = part.format(**names, n=repeats, size=elements, half=elements // 2)
            words += (payloads.get(word, word) for word in filled.split())
    return words


class _Bench:
    """The servers in the order of `Times`, with the values of one size."""

    def __init__(self, servers: list[Server], drivers: list[Driver], size: str) -> None:
        self._servers = servers
        self._drivers = drivers
        self._size = size
        values = values_of(SIZES[size][0])
        self._keys = [*values]
        self._send([("FLUSHALL",), *(each for requests in values.values() for each in requests)])
        self._send([("COPY", key, key, "DB", 1) for key in values])
        self._send([("SET", f"key:{n}", n) for n in range(SIZES[size][0])])
        with Client("127.0.0.1", servers[1].port, timeout=60) as client:
            self._payloads = payloads_of(client)

    def _send(self, requests: list[Request]) -> None:
        for driver in self._drivers:
            driver.run([chunk_of(requests)])

    def measure(self, case: Case) -> Times:
        """Return the µs for a request in each server. Two requests before the round determine its size."""
        first_us = self._round(case, range(2)).own
        end = 2 + max(2, min(CONNECTIONS, int(ROUND_US / first_us)))
        times = self._round(case, range(2, end))
        used = [key for key in self._keys if key in case.request.split()]
        self._send([("SELECT", 1), *(("COPY", key, key, "DB", 0, "REPLACE") for key in used), ("SELECT", 0)])
        self._send([("DEL", "new", *(f"new:{n}" for n in range(end * SIZES[self._size][1])))])
        return times

    def _round(self, case: Case, numbers: range) -> Times:
        if case.before:
            self._send(
                [
                    request_of(text, n, SIZES[self._size], self._payloads)
                    for n in numbers
                    for text in case.before
                ]
            )
        load = [chunk_of([request_of(case.request, n, SIZES[self._size], self._payloads)]) for n in numbers]
        times = []
        for server, driver in zip(self._servers, self._drivers, strict=True):
            before = server.cpu_us()
            driver.run(load)
            times.append(max(server.cpu_us() - before, 1.0) / len(load))
        return Times(*times)


def _measure_size(bench: _Bench, results: list[Result], size: str, rounds: int) -> None:
    """Enter the median times for one size into the results.

    The rounds of a case lie far apart, so that a node's background work distorts only one of them.
    """
    times = [[bench.measure(result.case) for result in results] for _ in range(ROUNDS_FACTOR * rounds)]
    for result, of_case in zip(results, zip(*times, strict=True), strict=True):
        result.us[size] = Times(*map(median, zip(*of_case, strict=True)))


def measure(
    parent: Path, rounds: int, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> list[Result]:
    """Return the results of all cases whose commands this redis-server has, the worst first."""
    with (
        testing.Server(parent=parent) as node,
        redis(parent, *FSYNC_ALWAYS) as other,
        testing.Cluster(1, parent=parent) as behind_proxy,
        Driver(behind_proxy.proxy().port, CONNECTIONS) as proxied,
        Driver(node.port, CONNECTIONS) as own,
        Driver(other.port(), CONNECTIONS) as its,
        Client("127.0.0.1", other.port(), timeout=60) as client,
    ):
        results = []
        for case in cases():
            name = case.request.split()[0]
            if is_wanted(name) and client.call("COMMAND", "INFO", name) != [None]:
                results.append(Result(case, {}))
        proxy, process = behind_proxy.proxy(), behind_proxy.nodes[0].process()
        assert process is not None
        servers = [
            Server(node.port, [node.start().pid]),
            Server(other.port(), [other.process]),
            Server(proxy.port, [proxy.child.pid, process.pid]),
        ]
        for size in SIZES:
            log(f"{len(results)} requests on {size} values")
            bench = _Bench(servers, [own, its, proxied], size)
            _measure_size(bench, results, size, rounds)
    return sorted(results, key=lambda result: -result.worst)


def goals(results: list[Result]) -> list[tuple[Goal, float]]:
    """Return the goal with its value. Documented exceptions do not count."""
    return [(CLIFFS, sum(each.is_cliff and not each.case.exception for each in results))] if results else []


def answers(results: list[Result]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["µs for a request: IronKV / with proxy / redis", *SIZES, "worst ratio", "with proxy", ""], [
        [
            each.case.request,
            *(f"{own:,.0f} / {proxied:,.0f} / {its:,.0f}" for own, its, proxied in each.us.values()),
            f"{each.worst:.1f}",
            f"{each.worst_proxied:.1f}",
            ", ".join(filter(None, ["grows" * each.grows, each.case.exception * each.is_cliff])),
        ]
        for each in results
    ]
