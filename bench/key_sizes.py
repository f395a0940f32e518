"""Key sizes: finds the requests whose cost grows with their key in IronKV, but not in Redis.

Each request of `bench/commands.txt` runs with each of its options, on a small and on a huge value, alone and
in a script. One client sends one request at a time, because a batch would share the cost of its draft. A
small write to the same keys comes first. It outdates what a value may have cached, and within a script, it
makes the request meet a fork of the value.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain, count
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.commands import Case, cases, payloads_of, request_of, values_of
from bench.cost import Server
from bench.driver import Driver, Request, chunk_of
from bench.goals import Goal
from bench.servers import redis
from ironkv import testing
from ironkv.admin.client.connection import Client, ErrorReply

SIZES: Final = (1_000, 100_000)
"""Elements of the values in databases 0 and 1."""
STRING_BYTES: Final = (10_000, 12_000_000)
GROWTH_MAX: Final = 2
REDIS_GROWTH_MAX: Final = 3
"""Growth above which a request is not cheap in Redis either. IronKV is then spared that request."""
GROWING: Final = Goal("requests that grow with their key, but not in redis", 0)

SMALL_WRITES: Final = {
    "string": ["SETRANGE string 0 {i}"],
    "hash": ["HSET hash extra 1", "HDEL hash extra"],
    "list": ["LSET list 0 {i}"],
    "set": ["SADD set extra", "SREM set extra"],
    "zset": ["ZADD zset {i} extra"],
    "lex": ["ZADD lex 0 extra{i}"],
    "geo": ["GEOADD geo 1.{i} 1 extra"],
    "stream": ["XADD stream * type click", "XCLAIM stream g c 0 {half}-0"],
}
SCRIPT: Final = """
local at, reply = 1
while at <= #ARGV do
    reply = redis.call(unpack(ARGV, at + 1, at + ARGV[at]))
    at = at + ARGV[at] + 1
end
return reply
"""
"""Runs the requests in its arguments, each of which follows the number of its words."""


class Times(NamedTuple):
    """CPU time of a request in µs."""

    small: float
    huge: float

    @property
    def growth(self) -> float:
        return self.huge / self.small

    def __str__(self) -> str:
        return f"{self.small:,.0f} / {self.huge:,.0f}"


class Result(NamedTuple):
    case: Case
    is_scripted: bool
    own: Times
    redis: Times | None
    """None if this redis-server does not know the request."""

    @property
    def grows(self) -> bool:
        return self.redis is not None and self.own.growth > GROWTH_MAX * max(self.redis.growth, 1)


class Rejected(Exception):
    """A server has answered a request with an error."""


class _Bench:
    """One server with the values of both sizes."""

    def __init__(self, server: Server, client: Client) -> None:
        self._server = server
        self._client = client
        self._payloads: list[Any] = []
        for index, size in enumerate(SIZES):
            requests = [("SELECT", index), *chain.from_iterable(values_of(size).values())]
            requests.append(("SET", "string", b"U" * STRING_BYTES[index]))
            requests += [("SET", f"key:{n}", n) for n in range(size)]
            with Driver(server.port, 1) as driver:
                driver.run(chunk_of(requests[at : at + 2_000]) for at in range(0, len(requests), 2_000))
            self._ask(("SELECT", index))
            self._payloads.append(payloads_of(client))

    def _ask(self, request: Request) -> object:
        self._client.send_raw(chunk_of([request]).data)
        reply = self._client.read()
        if isinstance(reply, ErrorReply):
            raise Rejected(f"{str(request)[-200:]}: {reply}")
        return reply

    def measure(self, case: Case, is_scripted: bool, numbers: range) -> Times:
        """Return the lowest times of the requests with these numbers. Raises Rejected."""
        lowest = []
        for index in range(len(SIZES)):
            self._ask(("SELECT", index))
            self._ask(("DEL", "new"))
            lowest.append(min(self._time(case, is_scripted, index, number) for number in numbers))
        return Times(*lowest)

    def _time(self, case: Case, is_scripted: bool, index: int, number: int) -> float:
        texts = [text for word in case.request.split() for text in SMALL_WRITES.get(word, ())]
        texts += [*case.before, case.request]
        requests = [request_of(text, number, (SIZES[index], 2), self._payloads[index]) for text in texts]
        if is_scripted:
            requests = [("EVAL", SCRIPT, 0, *(word for each in requests for word in (len(each), *each)))]
        for request in requests[:-1]:
            self._ask(request)
        before = self._server.cpu_us()
        self._ask(requests[-1])
        self._ask(("PING",))  # the kernel counts the time of a running thread only when that thread waits
        return max(self._server.cpu_us() - before, 1.0)


@contextmanager
def _benches(parent: Path) -> Iterator[tuple[_Bench, _Bench]]:
    with (
        testing.Server(parent=parent) as node,
        redis(parent) as other,
        Client("127.0.0.1", node.port, timeout=120) as own,
        Client("127.0.0.1", other.port(), timeout=120) as its,
    ):
        yield (
            _Bench(Server(node.port, [node.start().pid]), own),
            _Bench(Server(other.port(), [other.process]), its),
        )


def _compare(own: _Bench, its: _Bench, case: Case, numbers: Iterator[range]) -> Iterator[Result]:
    """Yield the results alone and in a script, unless the request grows in Redis."""
    for is_scripted in (False,) if case.request.startswith("EVAL") else (False, True):
        result = _attempt(own, its, case, is_scripted, next(numbers))
        if result is None:
            return
        yield result


def _attempt(own: _Bench, its: _Bench, case: Case, is_scripted: bool, numbers: range) -> Result | None:
    try:
        in_redis = its.measure(case, is_scripted, numbers)
    except Rejected:
        in_redis = None
    if in_redis is not None and in_redis.growth > REDIS_GROWTH_MAX:
        return None
    return Result(case, is_scripted, own.measure(case, is_scripted, numbers), in_redis)


def measure(
    parent: Path, rounds: int, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> list[Result]:
    """Return the results of the requests that are cheap in Redis, the worst first."""
    wanted = [case for case in cases(with_options=True) if is_wanted(case.request.split()[0])]
    if not wanted:
        return []
    # The deadline of a field changes the structure of its hash for good, so these requests come last.
    wanted.sort(key=lambda case: "FIELDS" in case.request)
    log(f"{len(wanted)} requests on small and huge values")
    rounds = max(rounds, 3)
    numbers = (range(first, first + rounds) for first in count(0, rounds))
    with _benches(parent) as (own, its):
        results = [each for case in wanted for each in _compare(own, its, case, numbers)]
    return sorted(results, key=lambda result: -result.own.growth)


def goals(results: list[Result]) -> list[tuple[Goal, float]]:
    """Return the goal with its value. Documented exceptions do not count."""
    return [(GROWING, sum(each.grows and not each.case.exception for each in results))] if results else []


def answers(results: list[Result]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["µs for a request: small / huge", "IronKV", "redis", "growth", ""], [
        [
            each.case.request + " (in a script)" * each.is_scripted,
            str(each.own),
            str(each.redis or "unknown"),
            f"{each.own.growth:.1f}",
            (each.case.exception or "grows") if each.grows else "",
        ]
        for each in results
    ]
