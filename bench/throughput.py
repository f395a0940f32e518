"""Throughput: runs redis-benchmark, and reads its results."""

import csv
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass

from bench.servers import KEYS, VALUE_BYTES

RUN_LIMIT_S = 120


@dataclass(frozen=True, slots=True, order=True)
class Workload:
    pipeline: int
    clients: int
    operation: str

    def __str__(self) -> str:
        return f"{self.operation} c{self.clients} P{self.pipeline}"


@dataclass(frozen=True, slots=True)
class Run:
    """Result of one run of redis-benchmark."""

    per_second: float
    p50_ms: float
    p99_ms: float


def run(program: str, port: int, workload: Workload, requests: int, options: Sequence[str] = ()) -> Run:
    """Run redis-benchmark once, with additional `options`. Ends this program if any request fails."""
    command = [program, "-h", "127.0.0.1", "-p", port, "-t", workload.operation.lower(), "-n", requests]
    command += ["-c", workload.clients, "-P", workload.pipeline, "-d", VALUE_BYTES, "-r", KEYS]
    command += ["-e", "--csv", *options]
    done = subprocess.run(
        [str(word) for word in command], capture_output=True, text=True, timeout=RUN_LIMIT_S, check=False
    )
    # One error makes a run invalid. Before version 7, errors count as successes unless -e shows them. Since
    # then they end the run, and -e only causes a warning.
    output = "\n".join(x for x in (done.stdout + done.stderr).splitlines() if not x.startswith("WARNING:"))
    if done.returncode != 0 or "error" in output.lower():
        raise SystemExit(f"redis-benchmark failed for {workload} on port {port}:\n{done.stdout}{done.stderr}")
    return _parsed(done.stdout)


def _parsed(text: str) -> Run:
    # LRANGE has an extra row for its pushes.
    header, *_, values = (row for row in csv.reader(text.splitlines()) if len(row) > 1)
    row = dict(zip(header, values, strict=True))
    return Run(float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"]))
