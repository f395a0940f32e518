"""The way back: a run shrinks to its first shard, disables shards under faults, and grows again.

Clients work throughout, and their history is judged with that of the whole run. The removed shards keep
running, and some have not heard of their removal.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.modules.shards.machine.effects import SetMembers
from ironkv.modules.shards.node.gate import SlotGate
from ironkv.state.slot_ranges import format_ranges
from tests.sim.checks import must
from tests.sim.shards.checks import REST_MS
from tests.sim.shards.clients import MOVING_SLOTS, SLOTS_IN_USE, tag_of
from tests.sim.shards.machine import Machine, Task
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

SHARE: Final = 0.3
"""Fraction of the runs that take the way back."""
FAILED_BEFORE: Final = (25, 4600673)
"""Seeds of failed_seeds.txt that are older than this part. It would change their runs."""
FAULTS: Final = (
    "crash",
    "crash all",
    "power cut",
    "pause",
    "isolate",
    "lost disk",
    "snapshot",
    "transfer",
    "freeze",
)
"""Faults of `tests.sim.shards.faults` that need no move."""


class Disabling:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster = cluster
        self._chance = cluster.knobs.chance("disabling")
        self._first = cluster.shards[0]
        self.is_wanted = self._chance.random() < SHARE and seed not in FAILED_BEFORE

    def run(self) -> Task[None]:
        """Take a cluster at rest back and forth. The caller then ends the faults."""
        cluster = self._cluster
        removed = [cluster.by_name[each.name] for each in cluster.checks.map.shards[1:]]
        for shard in removed:
            yield from self._remove(shard)
        cluster.clients.is_active = True
        cluster.unreliability = self._chance.choice((0.0, 0.02))
        for _ in range(self._chance.choice((1, 1, 2))):
            yield from self._disable()
            if self._chance.random() < 0.7:  # otherwise a lagging node never sees the state without shards
                yield from self._use_without_shards()
            yield from self._found_again()
        cluster.without_map.clear()
        for shard in removed[:1]:
            yield from cluster.operator.insist(self._first, "SHARDS", "ADD", shard.name, shard.token)
            move = "SHARDS", "MOVE", shard.name, str(MOVING_SLOTS[0])
            yield from cluster.operator.insist(self._first, *move, done="moving already")
        cluster.unreliability = 0.0

    def _remove(self, shard: Shard) -> Task[None]:
        cluster = self._cluster
        if slots := cluster.checks.map.by_name[shard.name].slots:
            move = "SHARDS", "MOVE", self._first.name, format_ranges(slots)
            yield from cluster.operator.insist(self._first, *move, done="moving already")
            while cluster.checks.map.moves:
                yield 5.0
        if self._chance.random() < 0.5:
            cluster.without_map.append(shard)
        yield from cluster.operator.insist(self._first, "SHARDS", "REMOVE", shard.name, done="no shard named")

    def _meet(self, step: str) -> None:
        """Set off requests, and perhaps a fault, around the next command of the operator."""
        cluster = self._cluster
        cluster.tell(f"step: {step}")
        for _ in range(3):
            cluster.clients.meet_step([*SLOTS_IN_USE], self._first.leader())
        if cluster.proxies is not None:
            cluster.proxies.meet_step()
        if self._chance.random() < 0.7:
            cluster.spawn(cluster.faults.strike(step, self._chance.choice(FAULTS), self._first, None))

    def _disable(self) -> Task[None]:
        cluster = self._cluster
        info = yield from cluster.operator.insist(self._first, "INFO", "raft")
        cluster_id = info.partition(b"raft_cluster_id:")[2].split()[0]
        self._meet("disabling")
        cluster.world.after(self._chance.choice((0.0, 1.0)) * cluster.delay() + 1e-6, self._log_late_step)
        yield from cluster.operator.insist(self._first, "SHARDS", "DISABLE", cluster_id)
        cluster.counts["shards disabled"] += 1

    def _log_late_step(self) -> None:
        """Let the leader repeat a step, as it does after a heartbeat. SHARDS DISABLE may be in flight."""
        leader = self._first.leader()

        def submit() -> None:
            if leader.process is not None and (node := leader.process.parts.shards.node) is not None:
                node.own.submit("late step", SetMembers(self._first.name, node.own.members()))

        leader.do(submit)

    def _use_without_shards(self) -> Task[None]:
        """Check that every node drops the rules of shards."""
        first = self._first
        yield from self._until(lambda: all(map(_is_plain, first.machines)), "a node remains a shard")
        one, other = (f"{tag_of(slot)}across".encode() for slot in SLOTS_IN_USE[:2])
        while True:
            leader = first.leader()
            if not _is_plain(leader):  # it has restarted, and has not applied SHARDS DISABLE again yet
                yield 15.0
                continue
            replies = yield from leader.ask([b"SET", one, b"v"], [b"RENAME", one, other])
            must("CROSSSLOT" not in str(replies), "a cluster without shards answers CROSSSLOT")
            must("slot not served" not in str(replies), "a cluster without shards waits to become a shard")
            if replies == [b"OK", b"OK"]:
                break
            yield 15.0
        self._meet("without shards")
        yield self._chance.choice((10.0, 200.0))

    def _found_again(self) -> Task[None]:
        self._meet("founding")
        token = self._chance.randbytes(16).hex()  # as the tool does, which does not know the old one
        init = "SHARDS", "INIT", self._first.name, token
        reply = yield from self._cluster.operator.insist(self._first, *init, done="already")
        must(not isinstance(reply, Error) or "is the shard" in str(reply), f"SHARDS INIT gets {reply}")

    def _until(self, condition: Callable[[], bool], otherwise: str) -> Task[None]:
        until_ms = self._cluster.world.now + REST_MS
        while not condition():
            must(self._cluster.world.now < until_ms, otherwise)
            yield 20.0


def _is_plain(machine: Machine) -> bool:
    process = machine.process
    if process is None or process.keyspace.tables.former_sharding is None:
        return False
    return not any(type(gate) is SlotGate for gate in process.server.clients.gates)
