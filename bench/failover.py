"""Failover: pause in writes when the leader is killed, stopped, or hands over its leadership."""

import signal
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import NamedTuple

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, Node, NodeSet, wait_for


class Acknowledged(NamedTuple):
    """Acknowledged write: times in seconds, and the client port of the node."""

    sent: float
    at: float
    by: int


@dataclass(slots=True)
class Pauses:
    """Pauses in seconds, one per try."""

    killed: list[float] = field(default_factory=list)
    """Times from SIGKILL to the next acknowledged write."""
    asked_to_go: list[float] = field(default_factory=list)
    """Longest times between two acknowledged writes after SIGTERM: the old leader serves a moment longer."""
    handed_over: list[float] = field(default_factory=list)
    """Longest times between two acknowledged writes after RAFT TRANSFER."""


class Probe(threading.Thread):
    """Client that writes without a pause, and moves to the node that accepts writes."""

    def __init__(self, nodes: list[Node]) -> None:
        super().__init__(name="failover probe", daemon=True)
        self.acknowledged: list[Acknowledged] = []
        members = [node.access for node in nodes]
        # The client must not wait by itself, because that would count as a pause of the cluster.
        self._client = ClusterClient(members[0], members, patience_s=0, answer_s=5, any_node=True)
        self._over = threading.Event()

    def run(self) -> None:
        with self._client as client:
            while not self._over.is_set():
                sent = time.monotonic()
                try:
                    client.call("SET", "failover:probe", sent, repeatable=False)
                except OSError, ErrorReply:
                    self._over.wait(0.001)
                else:
                    self.acknowledged.append(Acknowledged(sent, time.monotonic(), client.access.port))

    def finish(self) -> None:
        self._over.set()
        self.join(30)


class Tries(NamedTuple):
    kills: int
    stops: int
    transfers: int


def measure(parent: Path, tries: Tries, log: Callable[[str], None]) -> Pauses:
    """Measure all kinds of failover on one cluster. All nodes have caught up before the next try."""
    pauses = Pauses()
    # With `reject`, the node that acknowledges a write is the leader.
    with Cluster(3, parent=parent, settings={"server": {"on_follower_write": "reject"}}) as cluster:
        for what, end, found, count in (
            ("leader killed:      next write after", _kill, pauses.killed, tries.kills),
            ("leader stopped:     writes paused   ", _ask_to_go, pauses.asked_to_go, tries.stops),
            ("leader hands over:  writes paused   ", _hand_over, pauses.handed_over, tries.transfers),
        ):
            for number in range(count):
                found.append(_pause(cluster, end))
                log(f"[{number + 1:2}/{count}] {what} {found[-1] * 1000:6.0f} ms")
    return pauses


def answers(pauses: Pauses) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    events = {
        "from SIGKILL of the leader to the next acknowledged write": pauses.killed,
        "pause in writes after SIGTERM to the leader": pauses.asked_to_go,
        "pause in writes during RAFT TRANSFER": pauses.handed_over,
    }
    return ["event", "median", "worst", "tries"], [
        [name, f"{median(times) * 1000:,.0f} ms", f"{max(times) * 1000:,.0f} ms", str(len(times))]
        for name, times in events.items()
    ]


def _kill(leader: Node) -> None:
    leader.kill()


def _ask_to_go(leader: Node) -> None:
    process = leader.process()
    assert process is not None
    process.send(signal.SIGTERM)


def _hand_over(leader: Node) -> None:
    with leader.connect() as client:
        client.call("RAFT", "TRANSFER")


def _pause(cluster: NodeSet, end: Callable[[Node], None]) -> float:
    leader = cluster.wait_for_leader()
    cluster.wait_until_level()
    probe = Probe(cluster.nodes)
    probe.start()
    try:
        wait_for(
            lambda: len(probe.acknowledged) >= 50 and probe.acknowledged[-1].by == leader.port, "writes flow"
        )
        began = time.monotonic()
        end(leader)
        after = wait_for(
            lambda: next(
                (a for a in probe.acknowledged[::-1] if a.sent >= began and a.by != leader.port), None
            ),
            f"a write acknowledged by a node other than {leader.id}",
            pause=0.05,
        )
    finally:
        probe.finish()
    if end is not _hand_over:
        leader.stop(grace=30)
        leader.start()
    cluster.wait_until_level()
    writes = [a for a in probe.acknowledged if a.at <= after.at]
    if end is _kill:
        return next(a.at for a in writes if a.sent >= began and a.by != leader.port) - began
    times = [began, *(a.at for a in writes if a.at >= began)]
    return max(later - earlier for earlier, later in pairwise(times))
