"""A switch under random faults, with three real relays, real nodes, and a model of the source.

The first relay suffers no fault of its own. The others are frozen, cut off and restarted. Meanwhile leaders
are isolated or replaced, disks stall, and the tool dies or gives up and is run again. An operator then
cancels the attempt, and releases the source if the log rules out the switch.
"""

import random
from collections import deque
from collections.abc import Callable, Generator
from math import inf
from typing import Any

import pytest

from ironkv.modules.migration.node import relay_leases
from ironkv.modules.migration.proxy import sliced_wait
from ironkv.system import clock
from tests.modules.migration.proxy.virtual import ModelSource, VirtualRelay, follow, has_switched
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application

STEP_MS = 20
SEEDS = [
    pytest.param(seed, marks=pytest.mark.slow if seed < 3 else pytest.mark.nightly) for seed in range(100)
]


class Writer:
    """A client that pipelines numbered writes, reads and BLPOPs, and connects again if its proxy dies."""

    def __init__(self, world: World, position: int) -> None:
        self._world = world
        self._position = position
        self._proxy = world.proxies[position]
        self._client: Application = self._proxy.client()
        self._open: deque[tuple[bytes, float]] = deque()
        self.wrote_to_cluster_at = inf

    def step(self) -> None:
        world = self._world
        now = world.cluster.now
        for reply in self._client.take():
            name, sent_at = self._open.popleft()
            if name == b"wait":
                assert reply is None
                continue
            if reply in (b"source", "-NOREPLICAS source"):
                assert sent_at < world.switched_at, f"the source has answered {name!r} after the switch"
                continue
            assert has_switched(world.cluster), f"the cluster has answered {name!r} with {reply!r}"
            if isinstance(reply, int) and name.startswith(b"write"):
                world.acknowledged.append(name)
                self.wrote_to_cluster_at = min(self.wrote_to_cluster_at, now)
        if self._client.is_closed:
            assert self._proxy.is_dead, "a connection was closed"
            self._open.clear()
            self._proxy = world.proxies[self._position]
            self._client = self._proxy.client()
        if self._position and len(self._open) < 2 and world.chance.random() < 0.03:
            self._open.append((b"wait", now))
            self._client.send("BLPOP nothing 0.4")
        if len(self._open) < 3 and world.chance.random() < 0.5:
            is_write = world.chance.random() < 0.7
            name = b"%b%d" % (b"write" if is_write else b"read", next(world.numbers))
            self._open.append((name, now))
            self._client.send(b"RPUSH k " + name if is_write else b"EXISTS " + name)


class World:
    def __init__(self, cluster: Cluster, chance: random.Random) -> None:
        self.cluster = cluster
        self.chance = chance
        self.source = ModelSource()
        self.proxies = [VirtualRelay(cluster, self.source) for _ in range(3)]
        self.numbers = iter(range(1 << 30))
        self.acknowledged: list[bytes] = []
        """Writes that the cluster has acknowledged."""
        self.switched_at = inf
        self.writers = [Writer(self, position) for position in range(3)]
        self._repairs: list[tuple[float, Callable[[], object]]] = []
        self._tool = self._switch()
        self._may_fail = False
        """Whether the tool may give up waiting for a reply."""
        self._cluster_is_well_at = 0.0

    def run(self, ms: float, *, faults: int = 0, switches: bool = False) -> None:
        """Let time pass. With `faults` 1, only proxies suffer, and with 2 the cluster and the tool, too."""
        for _ in range(int(ms / STEP_MS)):
            for repair in [each for each in self._repairs if each[0] <= self.cluster.now]:
                self._repairs.remove(repair)
                repair[1]()
            if faults and self.chance.random() < 0.04:
                self.chance.choice([self._harm_proxy, self._harm_cluster][:faults])()
            if switches:
                self._may_fail = faults == 2
                next(self._tool, None)
            self.cluster.advance(STEP_MS)
            if has_switched(self.cluster):
                assert self.source.is_fenced, "the source and the cluster both accept writes"
                self.switched_at = min(self.switched_at, self.cluster.now)
            for writer in self.writers:
                writer.step()

    def _switch(self) -> Generator[None]:
        """Take the steps of `ironkv migrate` until the log shows the switch. Each `yield` lets time pass."""
        while True:
            match (yield from self._ask("PREPARE")):
                case [number, b"migrating"]:
                    self.source.is_fenced = True
                    yield
                    yield from self._ask(f"COMMIT {number}", patience=0.9)
            match (yield from self._ask("CANCEL")):
                case [_, b"switched"]:
                    return
                case [_, b"migrating"]:
                    self.source.is_fenced = False
                    while self._may_fail and self.chance.random() < 0.97:
                        yield

    def _ask(self, step: str, patience: float = 0.995) -> Generator[None, None, Any]:
        """Return the reply to a step, or None. `patience` is the probability of waiting once more."""
        client = self.chance.choice([*self.cluster.nodes.values()]).client()
        request = f"IRONKV FOLLOW NO ONE {step}"
        if self._may_fail and self.chance.random() < 0.3 and step.startswith("COMMIT"):
            self._repair_later(lambda: client.send(request))  # the network delivers it after the tool is gone
            return None
        client.send(request)
        yield
        while not (replies := client.take()):
            if self._may_fail and self.chance.random() > patience:
                if self.chance.random() < 0.5:
                    client.vanish()
                return None
            yield
        return replies[0]

    def _repair_later(self, repair: Callable[[], object]) -> float:
        due = self.cluster.now + self.chance.uniform(50, 2_500)
        self._repairs.append((due, repair))
        return due

    def _harm_proxy(self) -> None:
        position = self.chance.choice([1, 2])
        proxy = self.proxies[position]
        fault = self.chance.choice(["freeze", "freeze", "cut", "restart"])
        if fault == "freeze":
            proxy.freeze()
            self._repair_later(proxy.thaw)
        elif fault == "cut":
            proxy.cut()
            self._repair_later(proxy.heal)
        else:
            proxy.crash()
            self.proxies[position] = VirtualRelay(self.cluster, self.source)

    def _harm_cluster(self) -> None:
        cluster = self.cluster
        leaders = [node for node in cluster.nodes.values() if node.leading]
        if cluster.now <= self._cluster_is_well_at or not leaders:
            return
        leader = leaders[0]
        others = [name for name in cluster.names if name != leader.id]
        fault = self.chance.choice(["isolate", "transfer", "disks"])
        if fault == "isolate":  # one proxy stays with the deposed leader
            cluster.isolate(leader.id)
            self.proxies[1].cut(*others)
            self._repair_later(self.proxies[1].heal)
            self._cluster_is_well_at = self._repair_later(cluster.heal)
        elif fault == "transfer":
            leader.core.transfer(self.chance.choice(others), cluster.now)
        else:
            cluster.automatic_disk = False
            self._cluster_is_well_at = self._repair_later(lambda: setattr(cluster, "automatic_disk", True))


@pytest.mark.parametrize("seed", SEEDS)
def test_switch_under_faults(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    chance = random.Random(seed)
    faults = 1 if seed % 3 == 0 else 2
    lease_s = chance.choice([0.05, 0.3, 1.0] if faults == 1 else [0.05, 0.3, 1.0, 3.0])
    monkeypatch.setattr(relay_leases, "LEASE_S", lease_s)
    monkeypatch.setattr(relay_leases, "PREPARED_S", chance.choice([0.0, 2.0] if faults == 2 else [2.0]))
    monkeypatch.setattr(relay_leases, "PREPARED_MAX_S", 4 * relay_leases.PREPARED_S)
    monkeypatch.setattr(clock, "may_stop", lambda: chance.random() < 0.2)
    monkeypatch.setattr(sliced_wait, "SLICE_MS", chance.choice([30, 1_000]))
    world = World(cluster, chance)
    follow(cluster)
    world.run(chance.uniform(100, 1_000), faults=faults)
    began = cluster.now
    world.run(2_500 * faults, faults=faults, switches=True)
    if faults == 1:
        assert world.writers[0].wrote_to_cluster_at - began < 2_000
    for _ in range(100):
        if all(writer.wrote_to_cluster_at < inf for writer in world.writers):
            break
        world.run(200, switches=True)
    else:
        pytest.fail("a client has not arrived at the cluster")
    world.run(2_600 if faults == 2 else 0)
    [stored] = cluster.elect().client().ask("LRANGE k 0 -1")
    assert set(world.acknowledged) <= set(stored)
    everywhere = [*world.source.executed, *stored]
    assert len(everywhere) == len(set(everywhere))
