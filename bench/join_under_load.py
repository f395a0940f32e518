"""Join under load: write throughput before, while and after a node joins a cluster.

There are two loads: the maximum of three nodes, and half of that at a steady rate. On a saturated machine, a
fourth node permanently takes its share of the processor. That is not a cost of joining, so the steady load
leaves some capacity free.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple, Self

from bench.loads import fill, key, load, rate
from ironkv.admin.client.connection import Client, maps
from ironkv.testing import Cluster, Node, Sections

SETTINGS: Sections = {"snapshot": {"trailing_log_entries": 1_000, "trailing_log_bytes": "1mb"}}
"""Settings with a short log, so that the new node needs a snapshot."""


class Growth(NamedTuple):
    """Writes per second before a node joins, until it votes, and afterwards.

    `took` is the time until the node votes, in seconds.
    """

    steady: bool
    before: float
    during: float
    after: float
    took: float

    @property
    def dip(self) -> float:
        """Fraction of the write throughput that is lost while the node joins."""
        return max(0.0, 1 - self.during / self.before)


class Steady(threading.Thread):
    """Load of SETs at a steady rate, which leaves processor time free. Late requests are not made up for."""

    EVERY_S = 0.01

    def __init__(self, port: int, per_second: float, keys: int) -> None:
        super().__init__(daemon=True)
        self._port = port
        self._keys = keys
        self._number = max(1, round(per_second * self.EVERY_S))
        self._over = threading.Event()

    def run(self) -> None:
        sent = 0
        due = time.monotonic()
        with Client("127.0.0.1", self._port, timeout=60) as client:
            while not self._over.wait(max(0.0, due - time.monotonic())):
                due = max(due, time.monotonic()) + self.EVERY_S
                names = (key(n % self._keys) for n in range(sent, sent + self._number))
                client.pipeline([("SET", name, bytes(64)) for name in names])
                sent += self._number

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self.join()


def measure(parent: Path, keys: int, tries: int, beside_s: float, log: Callable[[str], None]) -> list[Growth]:
    """Let a fourth node join, and remove it again, `tries` times under each load.

    The throughput is also measured for `beside_s` seconds before and after the join.
    """
    found: list[Growth] = []
    with Cluster(3, parent=parent, settings=SETTINGS) as cluster:
        leader = cluster.wait_for_leader()
        fill(leader.port, keys)
        cluster.wait_until_level()
        for number in range(2 * tries):
            newcomer = cluster.newcomer(f"node{4 + number}", leader)
            steady = number % 2 == 1
            beside: AbstractContextManager[object] = (
                Steady(leader.port, found[-1].before / 2, keys) if steady else load(leader.port, keys)
            )
            found.append(_join(leader, newcomer, beside, steady, beside_s))
            log(
                f"[{number + 1:2}/{2 * tries}] {newcomer.id} joins in {found[-1].took:.1f} s: "
                f"{found[-1].before:,.0f} writes per second before, {found[-1].during:,.0f} meanwhile"
            )
    return found


def _join(
    leader: Node, newcomer: Node, beside: AbstractContextManager[object], steady: bool, beside_s: float
) -> Growth:
    try:
        with beside:
            time.sleep(beside_s / 4)
            before = rate(leader, beside_s)
            began = time.monotonic()
            newcomer.start()
            during = rate(leader, until=lambda: _votes(leader, newcomer.id))
            took = time.monotonic() - began
            after = rate(leader, beside_s)
        with leader.connect(60) as client:
            client.call("RAFT", "REMOVE", newcomer.id)
    finally:
        newcomer.kill()
    return Growth(steady, before, during, after, took)


def _votes(leader: Node, name: str) -> bool:
    with leader.connect() as client:
        members = maps(client.call("RAFT", "MEMBERS"))
    return any(each["id"] == name and each["vote"] == "voter" for each in members)
