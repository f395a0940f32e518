"""Measurements of a simulated cluster of many shards, with the real thresholds, for their DESIGN.md."""

import argparse
import gc
import logging
from collections import Counter
from typing import NamedTuple

from msgspec.structs import replace

from ironkv.message_pack import pack_fast
from ironkv.modules.shards.node.messages import Body
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.state.slot_ranges import slots_in
from ironkv.state.slots import SLOTS
from tests.sim.shards.cluster import Cluster
from tests.sim.shards.machine import Machine, Task
from tests.sim.whole.cluster import log_level, place

DELAY_MS = 0.5
"""Mean time of a message between two machines, and of a write to a disk."""


class Found(NamedTuple):
    """Results. Messages are those between shards."""

    map_bytes: int
    scattered_map_bytes: int
    """Size of the map if no two adjacent slots have the same owner."""
    messages_a_second: float
    bytes_a_second: float
    received_most: float
    """Messages a second at the node that gets most."""
    messages_a_move: float
    learned_by_target_ms: list[float]
    """For each move: the time from the commit of the new owner until the target's leader has applied it."""
    learned_by_leaders_ms: list[float]
    learned_by_all_ms: list[float]


def _version(machine: Machine) -> int:
    sharding = machine.process and machine.process.keyspace.tables.sharding
    return sharding.map.version if sharding else 0


def _even(cluster: Cluster) -> Task[None]:
    """Give each shard the same number of slots."""
    shards = cluster.shards
    operator = cluster.operator
    words = [
        word
        for place, shard in enumerate(shards)
        for word in (shard.name, f"{SLOTS * place // len(shards)}-{SLOTS * (place + 1) // len(shards) - 1}")
    ]
    yield from operator.insist(shards[0], "SHARDS", "MOVE", *words)
    yield from cluster.checks.wait_for_rest()


def _move(cluster: Cluster, number: int, found: Found) -> Task[None]:
    """Move one slot between two shards, and note when the nodes learn of it."""
    world, checks, source, target = cluster.world, cluster.checks, *cluster.shards[1 + number :][:2]
    slot = slots_in(checks.map.by_name[source.name].slots)[-1]
    yield from cluster.operator.insist(cluster.shards[0], "SHARDS", "MOVE", target.name, str(slot))
    while checks.map.moves:
        yield 0.1
    began = world.now
    for machines, times in (
        ([target.leader()], found.learned_by_target_ms),
        ([shard.leader() for shard in cluster.shards], found.learned_by_leaders_ms),
        ([*cluster.by_port.values()], found.learned_by_all_ms),
    ):
        while any(_version(machine) < checks.map.version for machine in machines):
            yield 0.1
        times.append(world.now - began)


def _scattered(known: ShardMap) -> ShardMap:
    count = len(known.shards)
    shards = (
        replace(shard, slots=tuple((slot, slot) for slot in range(place, SLOTS, count)))
        for place, shard in enumerate(known.shards)
    )
    return replace(known, shards=tuple(shards))


def measure(shards: int, nodes: int, idle_s: float, moves: int) -> Found:
    """Found a cluster with even slots, leave it idle, and then move single slots."""
    with place() as path, log_level(logging.CRITICAL + 1):
        cluster = Cluster(0, path, layout=(nodes,) * shards)
        cluster.make_plain(DELAY_MS)
        sent: Counter[str] = Counter()
        received: Counter[Machine] = Counter()

        def count(to: Machine, body: Body, size: int) -> None:
            sent.update(messages=1, bytes=size)
            received[to] += 1

        with cluster.applied():
            cluster.complete(cluster.operator.found(all_at_once=True))
            cluster.complete(_even(cluster))
            cluster.world.run_until(cluster.world.now + 1_000)
            cluster.on_message = count
            cluster.world.run_until(cluster.world.now + 1_000 * idle_s)
            known = cluster.checks.map
            idle = (sent["messages"], sent["bytes"], max(received.values()))
            a_second = [each / idle_s for each in idle]
            found = Found(
                len(pack_fast(known)),
                len(pack_fast(_scattered(known))),
                a_second[0],
                a_second[1],
                a_second[2],
                0,
                [],
                [],
                [],
            )
            sent.clear()
            began = cluster.world.now
            for number in range(moves):
                cluster.complete(_move(cluster, number, found))
            more = sent["messages"] - found.messages_a_second * (cluster.world.now - began) / 1_000
            return found._replace(messages_a_move=more / moves)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.shards.scale", description=__doc__)
    parser.add_argument("--shards", type=int, default=100)
    parser.add_argument("--nodes", type=int, default=3, help="nodes of each shard")
    asked = parser.parse_args()
    gc.disable()
    found = measure(asked.shards, asked.nodes, idle_s=5, moves=min(10, asked.shards - 2))
    for name, value in found._asdict().items():
        shown = f"{min(value):.1f} to {max(value):.1f}" if isinstance(value, list) else f"{value:,.0f}"
        print(f"{name:24}{shown}")


if __name__ == "__main__":
    main()
