"""Restart: time until a node with a long log has applied all of it."""

import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from bench.servers import KEYS, VALUE_BYTES, benchmark_program
from ironkv.testing import Cluster, Node, wait_for


@dataclass(frozen=True, slots=True)
class Replay:
    writes: int
    log_bytes: int
    empty_start_s: float
    one_node_s: float
    all_nodes_s: float


def measure(parent: Path, writes: int, log: Callable[[str], None]) -> Replay:
    """Restart one follower with `writes` SETs in its log, then the whole cluster."""
    # A snapshot would shorten the log that is to be measured.
    with Cluster(3, parent=parent, settings={"snapshot": {"after_work_ms": 1 << 40}}) as cluster:
        follower = cluster.followers()[0]
        follower.kill()
        empty = _seconds_until_applied(follower, 0)
        cluster.wait_until_level()

        log(f"writing {writes:,} SETs")
        _fill(cluster.wait_for_leader().port, writes)
        cluster.wait_until_level()
        leader = cluster.wait_for_leader()
        commit = _commit(leader)
        follower = cluster.followers(leader)[0]
        size = sum(f.stat().st_blocks * 512 for f in follower.data_dir.rglob("*") if f.is_file())

        log(f"restarting one node with {size / 2**20:,.0f} MiB of log")
        follower.kill()
        one = _seconds_until_applied(follower, commit)

        log("restarting all three at once")
        cluster.kill_all()
        began = time.monotonic()
        for node in cluster.nodes:
            node.start()
        cluster.wait_for_leader(timeout=120)
        everyone = time.monotonic() - began
    return Replay(writes, size, round(empty, 2), round(one, 2), round(everyone, 2))


def _fill(port: int, writes: int) -> None:
    program = benchmark_program()
    words = [
        program,
        "-p",
        port,
        "-t",
        "set",
        "-n",
        writes,
        "-r",
        KEYS,
        "-d",
        VALUE_BYTES,
        "-c",
        50,
        "-P",
        16,
        "-q",
    ]
    subprocess.run([str(w) for w in words], stdout=subprocess.DEVNULL, timeout=300, check=True)


def _commit(node: Node) -> int:
    facts = node.facts()
    if facts is None:
        raise SystemExit(f"{node.id} does not answer")
    return facts.commit


def _seconds_until_applied(node: Node, index: int) -> float:
    """Start the node, and return the seconds until it has applied entry `index`."""
    began = time.monotonic()
    node.start()

    def caught_up() -> bool:
        facts = node.facts()
        return facts is not None and facts.applied >= index

    wait_for(caught_up, f"{node.id} has applied {index}", timeout=180)
    return time.monotonic() - began
