"""Large state: its memory beside redis-server, the restart of all nodes, and writes while a snapshot runs."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Final

from bench.servers import VALUE_BYTES, preload, redis
from bench.targets import Target
from ironkv.client.connection import Client, info
from ironkv.testing import Cluster, Node, wait_for

MEMORY: Final = Target("memory for each key, to redis", 1.6, 1.4, "", True)
RESTART: Final = Target("all three nodes restarted, to the first write", 2.5, 1.5, " s", True)
PAUSE: Final = Target("slowest write while a snapshot is taken", 30, 10, " ms", True)
RAM_DISK: Final = Path("/dev/shm")
"""Directory for the snapshot that writes are timed beside.

A disk that is shared with other machines can hold up any flush for 100 ms, also without a snapshot.
"""
WRITES: Final = 100
"""Writes that are timed between two checks of the snapshot."""


@dataclass(frozen=True, slots=True)
class LargeState:
    keys: int
    bytes_per_key: float
    redis_bytes_per_key: float
    restarts_s: list[float]
    """Seconds from the start of all three nodes to the first acknowledged write."""
    snapshot_keys: int
    slowest_ms: list[float]
    """Slowest write during each snapshot of the leader."""

    def stats(self) -> list[tuple[Target, float]]:
        """Return the targets with their values."""
        return [
            (MEMORY, self.bytes_per_key / self.redis_bytes_per_key),
            (RESTART, median(self.restarts_s)),
            (PAUSE, max(self.slowest_ms)),
        ]

    def answers(self) -> list[list[str]]:
        """Return the rows of the table."""
        restarts, slowest = self.restarts_s, self.slowest_ms
        return [
            [
                f"memory for each of {self.keys:,} keys",
                f"{self.bytes_per_key:.0f} bytes; redis {self.redis_bytes_per_key:.0f}",
            ],
            [
                "all three nodes restarted, to the first write",
                f"{median(restarts):.2f} s ({min(restarts):.2f} to {max(restarts):.2f})",
            ],
            [
                f"slowest write during a snapshot of {self.snapshot_keys:,} keys, data in memory",
                ", ".join(f"{ms:.0f} ms" for ms in slowest),
            ],
        ]


def measure(parent: Path, keys: int, rounds: int, log: Callable[[str], None]) -> LargeState:
    """Use `keys` keys for the memory and the restarts, and four times as many for the snapshots."""
    log(f"writing {keys:,} keys to both servers")
    with redis(parent) as other:
        before = _resident(other.process)
        preload(other.port(), keys)
        theirs = (_resident(other.process) - before) / keys
    with Cluster(3, parent=parent) as cluster:
        leader = cluster.wait_for_leader()
        process = leader.process()
        assert process is not None
        before = _resident(process.pid)
        preload(leader.port, keys)
        cluster.wait_until_level()
        with leader.connect(60) as client:
            client.call("MEMORY", "PURGE")
        ours = (_resident(process.pid) - before) / keys
        for node in cluster.nodes:
            with node.connect(60) as client:
                client.call("SAVE")
        log(f"restarting all three nodes, {rounds} times")
        restarts = [_restart(cluster) for _ in range(rounds)]
    slowest = _snapshots(4 * keys, rounds, log)
    return LargeState(keys, ours, theirs, restarts, 4 * keys, slowest)


def _resident(process: int) -> int:
    """Return the resident bytes of a process, without mapped files."""
    _, resident, shared, *_ = map(int, Path(f"/proc/{process}/statm").read_text().split())
    return (resident - shared) * 4096


def _restart(cluster: Cluster) -> float:
    cluster.stop()
    began = time.monotonic()
    for node in cluster.nodes:
        node.start()
    cluster.write("SET", "after", "restart")
    return time.monotonic() - began


def _snapshots(keys: int, rounds: int, log: Callable[[str], None]) -> list[float]:
    """Return the slowest write in ms during each of `rounds` snapshots of the leader."""
    log(f"taking {rounds} snapshots of {keys:,} keys while a client writes")
    slowest = []
    with Cluster(3, parent=RAM_DISK) as cluster:
        leader = cluster.wait_for_leader()
        preload(leader.port, keys)
        cluster.wait_until_level()
        for _ in range(rounds):
            wait_for(lambda: not any(map(_is_saving, cluster.nodes)), "no node takes a snapshot", 300)
            with leader.connect(60) as client:
                client.call("BGSAVE")
                worst = 0.0
                while _is_saving(leader):
                    worst = max(worst, *(_write_ms(client, keys) for _ in range(WRITES)))
            slowest.append(worst)
    return slowest


def _is_saving(node: Node) -> bool:
    with node.connect(60) as client:
        return info(client.call("INFO", "persistence"))["rdb_bgsave_in_progress"] == "1"


def _write_ms(client: Client, keys: int) -> float:
    """Overwrite a random key, and return how long that took."""
    key = f"key:{random.randrange(keys):012d}"
    began = time.perf_counter()
    client.call("SET", key, "y" * VALUE_BYTES)
    return 1000 * (time.perf_counter() - began)
