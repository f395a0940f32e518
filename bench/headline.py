"""Headline figures: requests and jobs per second through the proxy, compared with one Redis.

The README shows these figures. IronKV runs as we recommend, with three nodes and a proxy. Redis runs with
`appendfsync always`. The clients are redis-benchmark and BullMQ, because a client written in Python could not
saturate Redis.

One more row compares SET with the Redis that makes the same promise as IronKV (`durable`). Its client is
written in Python, because redis-benchmark cannot send WAITAOF after each write.
"""

import os
import shutil
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final
from urllib.parse import urlsplit

from bench import durable
from bench.durable import Rates
from bench.machine import ROOT
from bench.servers import FSYNC_ALWAYS, benchmark_program, preload, redis
from bench.throughput import Workload, run
from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster

CLIENTS: Final = 50
SET: Final = f"SET, {CLIENTS} clients"
DURABLE_SET: Final = "SET, if Redis has two replicas and `WAITAOF`"
GET: Final = f"GET, {CLIENTS} clients"
DIRECT_GET: Final = f"GET, {CLIENTS} clients at the leader, without the proxy"
BULLMQ: Final = "BullMQ, 40 jobs at a time"
UNITS: Final = {
    SET: "requests/s",
    DURABLE_SET: "requests/s",
    GET: "requests/s",
    DIRECT_GET: "requests/s",
    BULLMQ: "jobs/s",
}
REQUESTS_PER_JOB: Final = 20
"""Ratio of the number of requests in a round to the number of jobs, so that both take similar times."""
NODE_MODULES: Final = ROOT / "tests/clients/node/node_modules"

type Load = Callable[[int, int], float]
"""Gets a port and a number of requests, and returns the throughput."""


def _redis_benchmark(command: str, port: int, requests: int) -> float:
    return run(benchmark_program(), port, Workload(1, CLIENTS, command), requests).per_second


def has_bullmq(log: Callable[[str], None]) -> bool:
    """Return whether BullMQ is installed. If it is not, log how to install it."""
    if shutil.which("node") and (NODE_MODULES / "bullmq").is_dir():
        return True
    log("! BullMQ is not measured: install Node.js, and run npm ci in tests/clients/node")
    return False


def bullmq_rate(port: int, jobs: int) -> float:
    """Run this number of jobs, 40 at a time, and return the jobs per second."""
    script = Path(__file__).with_name("bullmq.cjs")
    command = ["node", str(script), str(port), str(jobs)]
    environment = {**os.environ, "NODE_PATH": str(NODE_MODULES)}
    return float(subprocess.check_output(command, env=environment, timeout=600))


def measure(parent: Path, rounds: int, requests: int, log: Callable[[str], None]) -> dict[str, Rates]:
    """Run each load against both servers in turns, and return the throughputs by the name of the load."""
    loads: dict[str, Load] = {SET: partial(_redis_benchmark, "SET"), GET: partial(_redis_benchmark, "GET")}
    loads[DIRECT_GET] = loads[GET]
    if has_bullmq(log):
        loads[BULLMQ] = lambda port, count: bullmq_rate(port, count // REQUESTS_PER_JOB)
    found = {name: Rates() for name in loads}
    with Cluster(3, parent=parent) as cluster, redis(parent, *FSYNC_ALWAYS) as other:
        leader_port = cluster.wait_for_leader().port
        preload(leader_port)
        preload(other.port())
        proxy_port = urlsplit(cluster.url).port or 0
        for name, load in loads.items():
            rates = found[name]
            own_port = leader_port if name == DIRECT_GET else proxy_port
            for port in (own_port, other.port()):
                load(port, requests // 10)  # to warm up
            for _ in range(rounds):
                rates.ironkv.append(load(own_port, requests))
                rates.redis.append(load(other.port(), requests))
            log(f"{name}: {median(rates.ironkv):,.0f} {UNITS[name]}, Redis {median(rates.redis):,.0f}")
    try:
        found[DURABLE_SET] = _beside_replicated_redis(parent, rounds, requests // 3)
    except ErrorReply as error:
        log(f"! a replicated Redis is not measured, because WAITAOF needs Redis 7.2 or newer: {error}")
    return {name: found[name] for name in UNITS if name in found}


def _beside_replicated_redis(parent: Path, rounds: int, requests: int) -> Rates:
    with Cluster(3, parent=parent) as cluster, durable.replicated_redis(parent) as port:
        return durable.compare(urlsplit(cluster.url).port or 0, port, CLIENTS, rounds, requests)


def answers(found: dict[str, Rates]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return ["throughput", "IronKV through the proxy", "Redis, appendfsync always"], [
        [name, *(f"{median(each):,.0f} {UNITS[name]}" for each in (rates.ironkv, rates.redis))]
        for name, rates in found.items()
    ]
