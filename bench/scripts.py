"""Scripts: rate and processor time of small EVALs and of BullMQ, beside redis-server with fsync."""

from __future__ import annotations

import csv
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Final

from bench.cost import Server, servers
from bench.servers import IRONKV, REDIS_ALWAYS, benchmark_program
from bench.targets import Target

INCR: Final = "EVAL of one INCR"
QUEUE: Final = "EVAL of a bounded queue"
BULLMQ: Final = "BullMQ with 4 workers"
CLIENT_PROGRAMS: Final = Path(__file__).parents[1] / "tests" / "clients" / "node"
SCRIPTS: Final = {
    INCR: ("return redis.call('incr', KEYS[1])", "1", "n:__rand_int__"),
    QUEUE: (
        "redis.call('lpush', KEYS[1], ARGV[1]) "
        "if redis.call('llen', KEYS[1]) > 100 then redis.call('rpop', KEYS[1]) end "
        "return redis.call('hset', KEYS[2], ARGV[1], 1)",
        "2", "q:__rand_int__", "h:__rand_int__", "value",
    ),
}  # fmt: skip
"""Arguments of EVAL, by name."""
LIMITS: Final = {INCR: (0.21, 0.33), QUEUE: (0.20, 0.25), BULLMQ: (0.20, 0.30)}
"""Targets for the rate to Redis, by script: (at least, aim)."""
PROCESSOR: Final = Target("EVAL of one INCR, processor time on all nodes", 185, 120, " µs", True)
CLIENTS: Final = 50
KEYS: Final = 10_000


@dataclass(slots=True)
class Evals:
    """Results of one script, a value for each round."""

    rates: dict[str, list[float]] = field(default_factory=dict)
    """Scripts or jobs per second, by server."""
    processor_us: list[float] = field(default_factory=list)
    """Processor time of all three nodes for each script or job, in µs."""

    def ratio(self) -> float:
        """Return the median ratio of IronKV's rate to that of Redis."""
        return median(a / b for a, b in zip(self.rates[IRONKV], self.rates[REDIS_ALWAYS], strict=True))


def measure(parent: Path, rounds: int, requests: int, log: Callable[[str], None]) -> dict[str, Evals]:
    """Run each script `requests` times, and half as many jobs, on both servers in turns."""
    counts = dict.fromkeys(SCRIPTS, requests)
    if (CLIENT_PROGRAMS / "node_modules").exists():
        counts[BULLMQ] = requests // 2
    else:
        log("! BullMQ is not measured: run `npm ci --prefix tests/clients/node` first")
    found = {name: Evals() for name in counts}
    with servers(parent, floor=False) as running:
        for name, evals in found.items():
            for server in running.values():
                _rate(server, name, counts[name] // 10)
            for _ in range(rounds):
                before = running[IRONKV].processor_us()
                for each, server in running.items():
                    evals.rates.setdefault(each, []).append(_rate(server, name, counts[name]))
                    if each == IRONKV:
                        evals.processor_us.append((server.processor_us() - before) / counts[name])
            log(f"{name:<24} {evals.ratio():.2f} of the rate of redis")
    return found


def _rate(server: Server, name: str, requests: int) -> float:
    """Return the scripts or jobs per second of one run."""
    if name == BULLMQ:
        url = f"redis://127.0.0.1:{server.port}"
        return float(_output("node", CLIENT_PROGRAMS / "bullmq_rate.mjs", url, requests).split()[0])
    options = ["-p", server.port, "-c", CLIENTS, "-n", requests, "-r", KEYS]
    table = _output(benchmark_program(), *options, "--csv", "eval", *SCRIPTS[name])
    return float(list(csv.reader(table.splitlines()))[-1][1])


def _output(*words: object) -> str:
    return subprocess.run([*map(str, words)], capture_output=True, text=True, timeout=120, check=True).stdout


def stats(found: dict[str, Evals]) -> list[tuple[Target, float]]:
    """Return the targets with their values."""
    rates = [
        (Target(f"{name}, to redis fsync always", *LIMITS[name]), evals.ratio())
        for name, evals in found.items()
    ]
    return [*rates, (PROCESSOR, median(found[INCR].processor_us))]


def answers(found: dict[str, Evals]) -> list[list[str]]:
    """Return the rows of the table."""
    return [
        [
            name if name == BULLMQ else f"{name}, {CLIENTS} connections",
            f"{median(evals.rates[IRONKV]):,.0f}/s, {median(evals.processor_us):,.0f} µs;"
            f" redis {median(evals.rates[REDIS_ALWAYS]):,.0f}/s",
        ]
        for name, evals in found.items()
    ]
