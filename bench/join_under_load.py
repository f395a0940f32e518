"""Join under load: write throughput before, while and after a node joins a cluster.

There are two loads: the maximum of three nodes, and half of that at a steady rate. On a saturated machine, a
fourth node permanently takes its share of the CPU. That is not a cost of joining, so the steady load
leaves some capacity free.
"""

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from bench.loads import SteadyLoad, fill, key, load, rate
from ironkv.admin.client.connection import maps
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
            beside: AbstractContextManager[object] = load(leader.port, keys)
            if steady:
                half = found[-1].before / 2
                beside = SteadyLoad(cluster, half, lambda n: (key(n % keys), bytes(64)), catches_up=False)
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
