"""Large state: its memory beside redis-server, the restart of all nodes, and writes while a snapshot runs."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

from bench.data_sets import CHUNK, DATA_SETS
from bench.driver import Driver, chunk_of
from bench.servers import VALUE_BYTES, preload, redis
from bench.targets import Target
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Cluster, Node, wait_for

MEMORY: Final = Target("memory for each key, to redis", 1.6, 1.4, "", True)
RESTART: Final = Target("all three nodes restarted, to the first write", 2.5, 1.5, " s", True)
HASHES: Final = Target("the same with small hashes, to that with strings", 2.0, 1.5, "", True)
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
    hash_restarts_s: list[float]
    """The same with as many hashes of 10 fields."""
    snapshot_keys: int
    slowest_ms: list[float]
    """Slowest write during each snapshot of the leader."""

    def stats(self) -> list[tuple[Target, float]]:
        """Return the targets with their values."""
        return [
            (MEMORY, self.bytes_per_key / self.redis_bytes_per_key),
            (RESTART, median(self.restarts_s)),
            (HASHES, median(self.hash_restarts_s) / median(self.restarts_s)),
            (PAUSE, max(self.slowest_ms)),
        ]

    def answers(self) -> list[list[str]]:
        """Return the rows of the table."""
        return [
            [
                f"memory for each of {self.keys:,} keys",
                f"{self.bytes_per_key:.0f} bytes; redis {self.redis_bytes_per_key:.0f}",
            ],
            ["all three nodes restarted, to the first write", _seconds(self.restarts_s)],
            ["the same with hashes of 10 fields", _seconds(self.hash_restarts_s)],
            [
                f"slowest write during a snapshot of {self.snapshot_keys:,} keys, data in memory",
                ", ".join(f"{ms:.0f} ms" for ms in self.slowest_ms),
            ],
        ]


def _seconds(times: list[float]) -> str:
    return f"{median(times):.2f} s ({min(times):.2f} to {max(times):.2f})"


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
        restarts = _restarts_beside_hashes(cluster, parent, keys, rounds, log)
    slowest = _snapshots(4 * keys, rounds, log)
    return LargeState(keys, ours, theirs, *restarts, 4 * keys, slowest)


def _restarts_beside_hashes(
    strings: Cluster, parent: Path, keys: int, rounds: int, log: Callable[[str], None]
) -> tuple[list[float], list[float]]:
    """Return the seconds of the restarts of a cluster, and those of one with `keys` hashes, in turns."""
    _save_and_stop(strings)
    log(f"writing {keys:,} hashes")
    request = DATA_SETS["hash of 10 fields"].request
    with Cluster(3, parent=parent) as hashes:
        with Driver(hashes.wait_for_leader().port, 1) as driver:
            for first in range(0, keys, CHUNK):
                driver.run([chunk_of([*map(request, range(first, min(first + CHUNK, keys)))])])
        hashes.wait_until_level()
        _save_and_stop(hashes)
        log(f"restarting all three nodes of both clusters, {rounds} times")
        times = [(_restart(strings), _restart(hashes)) for _ in range(rounds)]
    return [each[0] for each in times], [each[1] for each in times]


def _save_and_stop(cluster: Cluster) -> None:
    for node in cluster.nodes:
        wait_for(partial(_saves, node), f"{node.id} has saved", 300)
    cluster.stop()


def _saves(node: Node) -> bool:
    """Take a snapshot. Return False if one is in progress, which may lack the last writes."""
    with node.connect(300) as client:
        return client.pipeline([["SAVE"]]) == ["OK"]


def _resident(process: int) -> int:
    """Return the resident bytes of a process, without mapped files."""
    _, resident, shared, *_ = map(int, Path(f"/proc/{process}/statm").read_text().split())
    return (resident - shared) * 4096


def _restart(cluster: Cluster) -> float:
    """Return the seconds from the start of a stopped cluster to the first write. Then stop it again."""
    began = time.monotonic()
    for node in cluster.nodes:
        node.start()
    cluster.write("SET", "after", "restart")
    took_s = time.monotonic() - began
    cluster.stop()
    return took_s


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
