"""Job rates: how many Celery jobs a second three nodes sustain behind the proxy, beside one Redis.

The cost of a job falls as the load rises, because concurrent writes share a commit. So a capacity cannot be
computed from the cost at one rate. This section offers rising rates until the cluster falls behind.

Celery itself needs more CPU time for a job than the leader does, and would take the cores from the servers.
So the load is a replay of the requests that MONITOR shows for Celery 5.7, with the settings of
docs/job-queues.md and a task that does nothing.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean, median
from typing import Any, Final
from uuid import uuid4

import hiredis

from bench.cost import Server
from bench.servers import FSYNC_ALWAYS, redis
from ironkv.admin.client.connection import Client, encode
from ironkv.testing import Cluster

WITH_RESULTS: Final = "with results"
WITHOUT_RESULTS: Final = "without results"
OFFERED: Final = {
    WITHOUT_RESULTS: (50, 100, 200, 400, 600, 800, 1_200, 1_600),
    WITH_RESULTS: (25, 50, 100, 150, 200, 300, 400, 500, 600),
}
"""Jobs per second at each step."""
SUSTAINED_SHARE: Final = 0.97
"""Share of the offered jobs that must be completed for a rate to count as sustained."""
PROCESSES: Final = 16
"""Number of producers, and also of workers. Each has the connections of one process of Celery."""
WARM_UP_S: Final = 1.0
RESULT_TIMEOUT_S: Final = 10.0
"""Seconds after which a missing result fails the run. A producer that kept waiting would lower the rate."""
REDIS_TIME_SHARE: Final = 0.4
"""Length of Redis's rounds relative to IronKV's. Redis is far from its limit, so short rounds are steady."""
QUEUES: Final = ("celery", "celery\x06\x163", "celery\x06\x166", "celery\x06\x169")
"""Lists of Celery's four priorities."""
JOB_BYTES: Final = 940
RESULT_BYTES: Final = 170


@dataclass(slots=True)
class Carried:
    """What one server did at one offered rate. Each list has a value for each round."""

    jobs_per_s: list[float] = field(default_factory=list)
    core_percent: list[float] = field(default_factory=list)
    """CPU time of the leader or of Redis, in percent of one core."""
    total_percent: list[float] = field(default_factory=list)
    """The same for all processes of the server: for IronKV, three nodes and the proxy."""
    median_ms: list[float] = field(default_factory=list)
    """Median latency of the requests of `delay()`."""
    p99_ms: list[float] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class RateStep:
    """One point of the curve."""

    offered: int
    ironkv: Carried
    redis: Carried

    @property
    def is_sustained(self) -> bool:
        return fmean(self.ironkv.jobs_per_s) >= SUSTAINED_SHARE * self.offered


type Curves = dict[str, list[RateStep]]
"""Steps by the keys of `OFFERED`. Only the last step of a curve may be above the sustained rate."""


class _ReplayConnection:
    """Connection of a replayed process."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._parser = hiredis.Reader()

    def send(self, *requests: tuple[str, ...]) -> None:
        self._writer.write(b"".join(map(encode, requests)))

    async def read(self) -> Any:
        """Return the next reply or message. Raises an error reply, or ConnectionError."""
        while (reply := self._parser.gets()) is False:
            data = await self._reader.read(1 << 16)
            if not data:
                raise ConnectionError("the server has closed the connection")
            self._parser.feed(data)
        if isinstance(reply, Exception):
            raise reply
        return reply

    async def call(self, *args: str) -> Any:
        self.send(args)
        return await self.read()

    async def transact(self, *requests: tuple[str, ...]) -> None:
        self.send(("MULTI",), *requests, ("EXEC",))
        for _ in range(len(requests) + 2):
            await self.read()

    async def aclose(self) -> None:
        self._writer.close()


class _CeleryReplay:
    """Producers that offer jobs at a fixed rate, and workers that run them."""

    def __init__(self, port: int, offered: int, *, has_results: bool) -> None:
        self._port = port
        self._interval_s = PROCESSES / offered
        self._has_results = has_results
        self.completed = 0
        self.delays_s: list[float] = []

    @asynccontextmanager
    async def _connect(self) -> AsyncIterator[_ReplayConnection]:
        streams = await asyncio.open_connection("127.0.0.1", self._port)
        async with aclosing(_ReplayConnection(*streams)) as connection:
            yield connection

    async def produce(self, number: int) -> None:
        """Call `delay()` at regular times, and then `get()` if the task has a result."""
        async with self._connect() as broker, self._connect() as backend, self._connect() as subscriber:
            due_at = time.monotonic() + self._interval_s * number / PROCESSES
            while True:
                await asyncio.sleep(due_at - time.monotonic())
                due_at += self._interval_s
                task = str(uuid4())
                key = f"celery-task-meta-{task}"
                began = time.monotonic()
                if self._has_results:
                    subscriber.send(("SUBSCRIBE", key))  # Celery does not wait for the confirmation
                await broker.call("LPUSH", QUEUES[0], task.ljust(JOB_BYTES, "x"))
                self.delays_s.append(time.monotonic() - began)
                if self._has_results:
                    is_ready = await backend.call("GET", key) is not None
                    async with asyncio.timeout(RESULT_TIMEOUT_S):
                        while not is_ready:
                            is_ready = (await subscriber.read())[:2] == [b"message", key.encode()]
                    subscriber.send(("UNSUBSCRIBE", key))

    async def work(self) -> None:
        """Take a job, reserve it, store its result, and acknowledge it."""
        async with self._connect() as consumer, self._connect() as broker, self._connect() as backend:
            while True:
                popped = await consumer.call("BRPOP", *QUEUES, "1")
                if popped is None:
                    continue
                job = popped[1].decode()
                task = job.rstrip("x")
                await broker.transact(
                    ("ZADD", "unacked_index", str(time.time()), task), ("HSET", "unacked", task, job)
                )
                if self._has_results:
                    key = f"celery-task-meta-{task}"
                    result = task.ljust(RESULT_BYTES, "x")
                    await backend.call("GET", key)
                    await backend.transact(("SETEX", key, "86400", result), ("PUBLISH", key, result))
                await broker.transact(("ZREM", "unacked_index", task), ("HDEL", "unacked", task))
                self.completed += 1


async def _run_rounds(replay: _CeleryReplay, server: Server, rounds: int, round_s: float) -> Carried:
    """Measure consecutive rounds of one uninterrupted load. The server's first process is the leader."""
    carried = Carried()
    leader = Server(server.port, server.processes[:1])
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(replay.work()) for _ in range(PROCESSES)]
        tasks += [group.create_task(replay.produce(number)) for number in range(PROCESSES)]
        await asyncio.sleep(WARM_UP_S)
        for _ in range(rounds):
            replay.completed = 0
            replay.delays_s = []
            began = time.monotonic()
            leader_began_us = leader.cpu_us()
            began_us = server.cpu_us()
            await asyncio.sleep(round_s)
            took_s = time.monotonic() - began
            delays_s = sorted(replay.delays_s) or [took_s]  # then every producer has waited all that time
            carried.jobs_per_s.append(replay.completed / took_s)
            carried.core_percent.append((leader.cpu_us() - leader_began_us) / took_s / 10_000)
            carried.total_percent.append((server.cpu_us() - began_us) / took_s / 10_000)
            carried.median_ms.append(1000 * median(delays_s))
            carried.p99_ms.append(1000 * delays_s[len(delays_s) * 99 // 100])
        for task in tasks:
            task.cancel()
    return carried


def _offer(server: Server, kind: str, offered: int, rounds: int, round_s: float) -> Carried:
    with Client("127.0.0.1", server.port, timeout=60) as client:
        client.call("DEL", QUEUES[0], "unacked", "unacked_index")  # what the previous step has left
    replay = _CeleryReplay(server.port, offered, has_results=kind == WITH_RESULTS)
    return asyncio.run(_run_rounds(replay, server, rounds, round_s))


def _leader_first(cluster: Cluster) -> Server:
    """Return the proxy's port, with the processes of the leader, the followers and the proxy."""
    proxy = cluster.proxy()
    leader = cluster.wait_for_leader()
    processes = [node.process() for node in (leader, *cluster.followers(leader))]
    pids = [each.pid for each in processes if each is not None]
    assert len(pids) == len(processes), "a node has exited"
    return Server(proxy.port, [*pids, proxy.child.pid])


def measure(parent: Path, rounds: int, round_s: float, log: Callable[[str], None]) -> Curves:
    """Offer each rate to both servers in turns, up to the first rate that IronKV does not sustain."""
    curves: Curves = {kind: [] for kind in OFFERED}
    with Cluster(3, parent=parent) as cluster, redis(parent, *FSYNC_ALWAYS) as process:
        other = Server(process.port(), [process.process])
        for kind, steps in curves.items():
            for offered in OFFERED[kind]:
                own = _offer(_leader_first(cluster), kind, offered, rounds, round_s)
                theirs = _offer(other, kind, offered, rounds, REDIS_TIME_SHARE * round_s)
                steps.append(RateStep(offered, own, theirs))
                log(f"{kind}: {fmean(own.jobs_per_s):.0f} of {offered} jobs a second")
                if not steps[-1].is_sustained:
                    break
    return curves


def highest(steps: list[RateStep]) -> RateStep:
    """Return the last step that was sustained, or the first step if none was."""
    return next((step for step in reversed(steps) if step.is_sustained), steps[0])


def answers(curves: Curves, show: Callable[[list[float], int], str]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table. `show` formats the rounds, with a number of digits."""

    def cells(carried: Carried, *percents: list[float]) -> list[str]:
        return [
            f"{fmean(carried.jobs_per_s):,.0f}",
            *(f"{show(each, 0)} %" for each in percents),
            f"{median(carried.median_ms):.1f} / {median(carried.p99_ms):.0f} ms",
        ]

    heads = [
        "Celery's tasks", "offered jobs/s", "IronKV: jobs/s", "leader's core", "all four processes",
        "`delay()`, median / p99", "Redis: jobs/s", "Redis's core", "`delay()`, median / p99",
    ]  # fmt: skip
    return heads, [
        [
            kind,
            f"{step.offered:,}",
            *cells(step.ironkv, step.ironkv.core_percent, step.ironkv.total_percent),
            *cells(step.redis, step.redis.core_percent),
        ]
        for kind, steps in curves.items()
        for step in steps
    ]
