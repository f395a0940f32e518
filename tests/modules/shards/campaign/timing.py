"""Times of shards: the pause of a hand-over, the rate of a move, and the CPU time of a request."""

import argparse
import contextlib
import random
import statistics
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import count, islice
from typing import Final

from bench.cost import Server
from bench.driver import Driver, chunk_of
from ironkv.admin.client import shard_status
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.modules.shards.state.shard_map import MOVE_SLOTS
from ironkv.state.slots import SLOTS, slot_of
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for
from tests.modules.shards.campaign.router import UNKNOWN, Router, tag_of

CALM: Final = {"raft": {"election_timeout_ms": 3_000}}
TOLERANCE: Final = 1.1
PAUSE_MAX_MS: Final = 100
RATE_MIN: Final = 30_000
HALF: Final = SLOTS // 2


def _keys(number: int, slots: range) -> list[bytes]:
    return [*islice((key for key in (b"key:%d" % n for n in count()) if slot_of(key) in slots), number)]


@contextlib.contextmanager
def _filled(keys: Sequence[bytes]) -> Iterator[ShardedCluster]:
    """Yield two shards of three nodes. The first has these keys, and all slots."""
    with ShardedCluster(1, settings=CALM) as cluster:
        cluster.add_shard()
        with Driver(cluster.first.wait_for_leader().port, 2) as driver:
            parts = (keys[first : first + 1000] for first in range(0, len(keys), 1000))
            driver.run(chunk_of([("SET", key, b"v" * 20) for key in part]) for part in parts)
        cluster.first.wait_until_level()
        yield cluster


@contextlib.contextmanager
def _repeating(cluster: ShardedCluster, step: Callable[[Router], object], rest_s: float) -> Iterator[None]:
    """Run a step again and again in a thread."""
    over = threading.Event()

    def repeat() -> None:
        with Router([cluster.first.wait_for_leader().port]) as router:
            while not over.wait(rest_s):
                step(router)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
        running.result()


def _move(cluster: ShardedCluster, slots: range, target: str) -> float:
    """Move slots, and return the seconds until the map has no move left."""
    with ClusterClient(cluster.nodes[0].access) as first:
        first.call("PING")
        began = time.perf_counter()
        first.call("SHARDS", "MOVE", target, f"{slots[0]}-{slots[-1]}")
        wait_for(
            lambda: (status := shard_status.status_of(first)) and not status.moves, "the moves end", 600, 0.01
        )
        return time.perf_counter() - began


def _verdict(text: str, *, is_reached: bool) -> bool:
    print(f"{'ok   ' if is_reached else 'SHORT'} {text}", flush=True)
    return is_reached


class _Probe:
    """Writes one key, and keeps the longest time until a reply."""

    def __init__(self, slot: int) -> None:
        self.slot = slot
        self._worst_s = 0.0
        self.replies = 0

    def __call__(self, router: Router) -> None:
        began = time.perf_counter()
        assert router.run([("SET", b"probe" + tag_of(self.slot), 1)]) == [b"OK"]
        self._worst_s = max(self._worst_s, time.perf_counter() - began)
        self.replies = self.replies + 1

    def worst_ms(self) -> float:
        """Wait for the request in flight, and return the longest time since the last call."""
        before = self.replies
        wait_for(lambda: self.replies > before + 1, "the probe is answered", pause=0.002)
        worst_s = self._worst_s
        self._worst_s = 0.0
        return 1000 * worst_s


def pause(options: argparse.Namespace) -> bool:
    """Compare the longest waits of a write during 16 moves and 16 snapshots, beside 2,000 writes/s."""
    keys = _keys(options.keys, range(SLOTS))
    moving = _Probe(HALF)
    staying = _Probe(0)
    tag_of(0)
    times: dict[str, list[float]] = {"quiet": [], "snapshot": [], "other slots": [], "moving slots": []}
    with (
        _filled(keys) as cluster,
        _repeating(
            cluster, lambda router: router.run([("SET", k, 1) for k in random.sample(keys, 20)]), 0.01
        ),
        _repeating(cluster, moving, 0.002),
        _repeating(cluster, staying, 0.002),
        cluster.first.wait_for_leader().connect(600) as leader,
    ):
        for first in range(HALF, SLOTS, MOVE_SLOTS):
            staying.worst_ms()
            time.sleep(0.5)
            times["quiet"].append(staying.worst_ms())
            leader.pipeline([("RAFT", "SNAPSHOT")])
            times["snapshot"].append(staying.worst_ms())
            moving.slot = first
            for each in (moving, staying):
                each.worst_ms()
            _move(cluster, range(first, first + MOVE_SLOTS), "shard2")
            times["moving slots"].append(moving.worst_ms())
            times["other slots"].append(staying.worst_ms())
    worst = {name: max(found) for name, found in times.items()}
    for name, found in times.items():
        print(f"      {name}: median {statistics.median(found):.0f} ms, worst {worst[name]:.0f} ms")
    limits = {"moving slots": PAUSE_MAX_MS, "other slots": worst["snapshot"]}
    verdicts = [
        _verdict(f"{name} wait at most {limit:.0f} ms", is_reached=worst[name] <= TOLERANCE * limit)
        for name, limit in limits.items()
    ]
    return all(verdicts)


def rate(options: argparse.Namespace) -> bool:
    """Move small keys to another shard, and back while a client writes them at full speed."""
    slots = range(HALF, SLOTS)
    written = list[int]()
    keys = _keys(options.keys, slots)

    def write(router: Router) -> None:
        replies = router.run([("SET", key, b"w" * 20) for key in random.sample(keys, 500)])
        assert UNKNOWN not in replies
        written.append(len(replies))

    with _filled(keys) as cluster:
        before = _cpu_us(cluster.nodes)
        quiet_s = _move(cluster, slots, "shard2")
        used_us = _cpu_us(cluster.nodes) - before
        with _repeating(cluster, write, 0):
            busy_s = _move(cluster, slots, "shard1")
        cluster.wait_until_settled()
        assert cluster.first.write("DBSIZE") == len(keys)
    print(f"      the six nodes need {used_us / len(keys):.0f} µs of CPU time for each key")
    print(f"      beside {sum(written) / busy_s:,.0f} writes/s to them: {len(keys) / busy_s:,.0f} keys/s")
    return _verdict(
        f"{len(keys) / quiet_s:,.0f} keys/s", is_reached=TOLERANCE * len(keys) / quiet_s >= RATE_MIN
    )


def _cpu_us(nodes: Sequence[Node]) -> float:
    return Server(0, [process.pid for node in nodes if (process := node.process())]).cpu_us()


def cost(options: argparse.Namespace) -> bool:
    """Send the same requests to the leaders of a cluster without shards, of one shard, and of one of six."""
    keys = _keys(10_000, range(SLOTS // 6))
    value = b"v" * 100
    kinds: dict[str, Callable[[bytes], tuple[object, ...]]] = {
        "GET": lambda key: ("GET", key),
        "SET": lambda key: ("SET", key, random.randbytes(100)),
        "mixed": lambda key: random.choice(
            [("GET", key), ("STRLEN", key), ("TTL", key), ("SET", key, value)]
        ),
    }
    is_reached = True
    with (
        Cluster(options.nodes, settings=CALM) as plain,
        ShardedCluster(1, options.nodes, settings=CALM) as one,
        ShardedCluster(6, options.nodes, settings=CALM) as six,
        contextlib.ExitStack() as stack,
    ):
        leaders = [each.wait_for_leader() for each in (plain, one.first, six.first)]
        drivers = [stack.enter_context(Driver(node.port, 20)) for node in leaders]
        for driver in drivers:
            driver.run([chunk_of([("SET", key, value) for key in keys])])
        print("      µs of the leader per request: no shards, 1 shard, 6 shards")
        for depth, requests in ((1, 3_000), (16, 16_000)):
            for name, request in kinds.items():
                used: list[list[float]] = [[], [], []]
                for _ in range(options.rounds):
                    chunks = [
                        chunk_of([*map(request, random.sample(keys, depth))])
                        for _ in range(requests // depth)
                    ]
                    for position in random.sample(range(3), 3):
                        before = _cpu_us([leaders[position]])
                        drivers[position].run(chunks)
                        used[position].append((_cpu_us([leaders[position]]) - before) / requests)
                ratio = statistics.median(b / a for a, b in zip(used[1], used[2], strict=True))
                shown = "".join(f"{statistics.median(each):7.2f}" for each in used)
                text = f"{name:<5} in pipelines of {depth:>2}: {shown}   6 to 1: {ratio:.2f}"
                is_reached &= _verdict(text, is_reached=ratio <= TOLERANCE)
    return is_reached
