"""Overload: misbehaving clients, idle connections, and the cost of metrics, ACL, rate limits and TLS."""

import contextlib
import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from bench import feature_cost, misbehaving_clients
from bench.connections import DESCRIPTORS_BESIDE, ROOM_FOR_ALL, descriptors
from bench.goals import Goal
from bench.latency_probe import Bystanders, Waits
from ironkv.testing import Cluster, Node

WAITING: Final = Goal("p99 of other clients beside {}, to their p99 alone", 1.5, "×")
GROWN: Final = Goal("memory for {}", 64, " MB")
IDLE: Final = Goal("an idle connection", 10, " KB")
GUARDED: Final = Goal("throughput with metrics, ACL and rate limits, to without: {}", 0.97, is_minimum=True)
"""A node with rate limits does not answer GETs in bulk (`ironkv.server.shortcut`), so GET loses the most."""
ENCRYPTED: Final = Goal("throughput ratio of TLS to plain, to that of redis-server: {}", 0.8, is_minimum=True)
QUERY_BUFFER_BYTES: Final = 128 << 20
"""The nodes' `client-query-buffer-limit`. With the default, they would accept a whole pipeline of 1 GB."""
SECONDS: Final = 8.0
SETTLE_S: Final = 1.5


@dataclass(slots=True)
class Borne:
    """Results of one kind of misbehaviour, one per round."""

    alone: list[Waits] = field(default_factory=list)
    beside: list[Waits] = field(default_factory=list)
    grown_mb: list[float] = field(default_factory=list)
    did: str = ""

    @property
    def ratio(self) -> float:
        pairs = zip(self.alone, self.beside, strict=True)
        return statistics.median(beside.p99 / alone.p99 for alone, beside in pairs)


@dataclass(slots=True)
class Limits:
    borne: dict[str, Borne] = field(default_factory=dict)
    idle_count: int = 0
    idle_mb: float = 0.0
    guarded: dict[str, feature_cost.Compared] = field(default_factory=dict)
    encrypted: dict[str, feature_cost.Compared] = field(default_factory=dict)
    encrypted_redis: dict[str, feature_cost.Compared] = field(default_factory=dict)

    def goals(self) -> list[tuple[Goal, float]]:
        found: list[tuple[Goal, float]] = []
        for name, borne in self.borne.items():
            found.append((_named(WAITING, name), borne.ratio))
            found.append((_named(GROWN, name), max(borne.grown_mb)))
        if self.idle_count:
            found.append((IDLE, 1024 * self.idle_mb / self.idle_count))
        for name, compared in self.guarded.items():
            found.append((_named(GUARDED, name), compared.ratio))
        for name, compared in self.encrypted.items():
            own = self.encrypted_redis.get(name)
            found.append((_named(ENCRYPTED, name), compared.ratio / (own.ratio if own else 1.0)))
        return found

    def answers(self) -> list[tuple[str, str]]:
        rows = [
            (
                name,
                f"{borne.did}; others' p99 {_median(borne.beside):.2f} ms, "
                f"alone {_median(borne.alone):.2f} ms; memory +{max(borne.grown_mb):.0f} MB",
            )
            for name, borne in self.borne.items()
        ]
        if self.idle_count:
            rows.append((f"{self.idle_count:,} idle connections", f"{self.idle_mb:.0f} MB"))
        for title, cells in (
            ("metrics, ACL, rate limits", self.guarded),
            ("TLS", self.encrypted),
            ("redis-server with TLS", self.encrypted_redis),
        ):
            rows += [(f"{title}: {name}", compared.answers()) for name, compared in cells.items()]
        return rows


def _named(goal: Goal, name: str) -> Goal:
    return replace(goal, name=goal.name.format(name))


def _median(waits: list[Waits]) -> float:
    return statistics.median(each.p99 for each in waits)


def measure(parent: Path, rounds: int, quick: bool, log: Callable[[str], None]) -> Limits:
    found = Limits()
    descriptors()
    limits = {**ROOM_FOR_ALL["limits"], "client_query_buffer_limit": QUERY_BUFFER_BYTES}
    with Cluster(3, parent=parent, settings={"limits": limits}) as cluster:
        for turn in range(rounds):
            log(f"round {turn + 1} of {rounds}")
            for case in misbehaving_clients.CASES:
                borne = found.borne.setdefault(case, Borne())
                _bear(cluster, case, borne, SECONDS / 2 if quick else SECONDS)
                log(
                    f"{case:<28} p99 {borne.alone[-1].p99:.2f} → {borne.beside[-1].p99:.2f} ms, "
                    f"+{borne.grown_mb[-1]:.0f} MB ({borne.did})"
                )
    with Cluster(3, parent=parent, settings=ROOM_FOR_ALL) as cluster:
        found.idle_count, found.idle_mb = _idle(cluster, 1_000 if quick else 10_000)
        log(f"{found.idle_count:,} idle connections take {found.idle_mb:.0f} MB")
    found.guarded = feature_cost.guarded(parent, rounds, quick, log)
    found.encrypted, found.encrypted_redis = feature_cost.encrypted(parent, rounds, quick, log)
    return found


def _bear(cluster: Cluster, case: str, borne: Borne, seconds: float) -> None:
    leader = cluster.wait_for_leader()
    with leader.connect() as client:
        misbehaving_clients.prepare(client)
    with Bystanders(leader.port) as others:
        time.sleep(SETTLE_S)
        borne.alone.append(others.over(seconds))
        before = resident_mb(leader)
        with _peak(leader) as peak:
            misbehaving = misbehaving_clients.start(case, leader.port, seconds + SETTLE_S)
            time.sleep(SETTLE_S)  # until the misbehaving clients have begun
            borne.beside.append(others.over(seconds - SETTLE_S / 2))
            borne.did = _finished(misbehaving)
        borne.grown_mb.append(peak[0] - before)
    if borne.beside[-1].errors:
        raise SystemExit(f"{case}: {borne.beside[-1].errors} commands of other clients failed")


def _finished(process: subprocess.Popen[str]) -> str:
    try:
        return process.communicate(timeout=60)[0].strip()
    except subprocess.TimeoutExpired:
        process.kill()
        raise


def _idle(cluster: Cluster, count: int) -> tuple[int, float]:
    """Return the number of idle connections, and the growth of the leader's memory in MB."""
    leader = cluster.wait_for_leader()
    count = min(count, descriptors() - DESCRIPTORS_BESIDE)
    before = resident_mb(leader)
    with contextlib.ExitStack() as held:
        for _ in range(count):
            client = socket.create_connection(("127.0.0.1", leader.port), 30)
            held.callback(client.close)
            client.sendall(b"PING\r\n")
            assert client.recv(7) == b"+PONG\r\n"
        return count, resident_mb(leader) - before


def resident_mb(node: Node) -> float:
    """Return the resident memory of a node's process, in MB."""
    process = node.process()
    assert process is not None
    pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
    return pages * 4096 / 2**20


@contextlib.contextmanager
def _peak(node: Node) -> Iterator[list[float]]:
    """Sample the node's memory twenty times a second, and yield a list with the maximum in MB."""
    maximum = [resident_mb(node)]
    over = threading.Event()

    def read() -> None:
        while not over.wait(0.05):
            maximum[0] = max(maximum[0], resident_mb(node))

    looking = threading.Thread(target=read, daemon=True)
    looking.start()
    try:
        yield maximum
    finally:
        over.set()
        looking.join()
