"""Histories: a run ends with a shard whose volumes are set back, or with one that rejoins from a backup.

Both lose acknowledged writes, so they come after the history of the clients is judged. The checks here ask
who stops serving, and that no other shard loses a key.
"""

import copy
import shutil
from collections.abc import Callable, Iterable
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from ironkv.cli.offline.create import build, founders
from ironkv.modules.shards.cli.one_shard import enter_history
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.keyspace.observers import Observers
from ironkv.state.slot_ranges import bits_of
from tests.sim.checks import must
from tests.sim.shards.checks import REST_MS
from tests.sim.shards.clients import MOVING_SLOTS, SLOTS_IN_USE, tag_of
from tests.sim.shards.machine import Machine, Task
from tests.sim.whole.lmdb import Disk
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

LATE_MS = 400.0
"""Time after which no message of a stopped shard is under way."""
QUIET_MS = 600.0
"""Time for which nothing more must happen, once a check holds."""


class Volume(NamedTuple):
    """Copy of all that a machine stores."""

    disk: Disk
    files: Path
    incarnation: int


class Histories:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.chance
        self._copies: dict[Shard, list[dict[Machine, Volume]]] = {}

    def copy_volumes(self, shard: Shard) -> dict[Machine, Volume]:
        """Copy the volumes of a running shard at one instant."""
        copies = self._copies.setdefault(shard, [])
        volumes = {}
        for machine in shard.machines:
            disk = copy.deepcopy(machine.disk)
            disk.crash()
            disk.make_room()
            disk.full = False
            files = self._cluster.path / "copies" / str(len(copies)) / machine.name
            (self._cluster.path / machine.name).mkdir(exist_ok=True)
            shutil.copytree(self._cluster.path / machine.name, files)
            volumes[machine] = Volume(disk, files, machine.incarnation)
        copies.append(volumes)
        return volumes

    def end_run(self) -> Task[None]:
        """Set a shard back or replace it, in a cluster that is at rest."""
        cluster = self._cluster
        chance = self._chance
        listed = [cluster.by_name[each.name] for each in cluster.checks.map.shards]
        if len(listed) == 1:
            return
        cluster.checks.allow_lost_logs()
        cluster.unreliability = chance.choice((0.0, 0.02))
        if chance.random() < 0.4:
            yield from self._rejoin(chance.choice(listed[1:]), listed)
            return
        shard = chance.choice([listed[0], *(each for each in listed if each in self._copies)])
        yield from self._set_back(shard, listed)

    # -- old volumes

    def _set_back(self, shard: Shard, listed: list[Shard]) -> Task[None]:
        cluster = self._cluster
        chance = self._chance
        first = listed[0]
        true_map = cluster.checks.map
        others = [each for each in listed if each is not shard]
        cluster.tell(f"the volumes of {shard.name} are set back")
        yield from self._stop(shard)
        self._cut_off(shard)
        self._start_from(chance.choice(self._copies[shard]), shard.machines)
        yield from self._until(lambda: _is_current(shard), f"{shard.name} has no leader")
        found = _state(shard)
        if shard is first:
            must_stop = found.map != true_map
            for _ in range(chance.choice((0, 1, 8)) * must_stop):  # its versions overtake the true ones
                yield from cluster.operator.order(first, "SHARDS", "CANCEL")
                target = chance.choice(found.map.shards).name
                yield from cluster.operator.order(
                    first, "SHARDS", "MOVE", target, str(chance.choice(MOVING_SLOTS))
                )
            must_stop = true_map not in cluster.checks.later_maps and must_stop
        else:
            must_stop = _contradicts(found, true_map)
        cluster.cuts.clear()
        cluster.counts[f"{'first' if shard is first else 'other'} shards set back"] += 1
        if must_stop:
            cluster.counts["shards stopped"] += 1
            yield from self._must_stop(shard, _members(shard))
        elif shard is not first:
            yield from self._until(lambda: _state(shard).map == true_map, f"{shard.name} lacks the map")
        yield QUIET_MS
        for other in others if must_stop else listed:
            _must_serve(other.machines)
        if must_stop:
            for other in others:
                must(
                    _ownership(_state(other).map) == _ownership(true_map),
                    f"{other.name} has followed {shard.name}, which was set back",
                )

    # -- rejoining

    def _rejoin(self, shard: Shard, listed: list[Shard]) -> Task[None]:
        cluster = self._cluster
        chance = self._chance
        others = [each for each in listed if each is not shard]
        backup = self.copy_volumes(shard)
        owned = [slot for slot in SLOTS_IN_USE if _state(shard).served[slot]]
        key = f"{tag_of(owned[0])}of one history".encode() if owned else b""
        places = [0]
        for _ in range(chance.choice((1, 2))):  # both times from the same backup
            if key:
                yield from cluster.operator.insist(shard, "SET", key, "1")
            old = self.copy_volumes(shard)
            yield from self._restore(shard, backup, listed[0])
            yield from self._until(
                lambda: all(
                    _newest_place(machine) > places[-1] for each in others for machine in each.machines
                ),
                "a node does not learn of the rejoin",
            )
            places.append(_state(listed[0]).newest_place)
            survivors = chance.choice(([], [chance.choice(shard.machines)], shard.machines))
            is_replaced = len(survivors) * 2 < len(shard.machines)
            heard = _last_heard(shard, others)
            self._start_from(old, survivors)
            for machine in shard.machines:
                machine.start()
            cluster.counts["rejoins"] += 1
            if is_replaced:
                new = [each for each in shard.machines if each not in survivors]
                yield from self._must_be_restored(new, places[-1], key)
                _must_stay_apart(survivors)
                # Without a leader, a node may never apply the entry by which it became part of a shard.
                of_shard = [
                    each for each in survivors if each.process and each.process.keyspace.tables.sharding
                ]
                if survivors and not of_shard:
                    break  # the next round would take that node's volume for one of the new history
                survivors = of_shard
            if survivors:
                cluster.counts["old histories stopped"] += 1
                yield from self._must_stop(shard, survivors)
                if not is_replaced:
                    later = _last_heard(shard, others)
                    is_heard = any(later[each] is not heard[each] for each in heard)
                    must(not is_heard, "another shard listens to an old history")
                break
        yield QUIET_MS
        for other in others:
            _must_serve(other.machines)

    def _restore(self, shard: Shard, backup: dict[Machine, Volume], first: Shard) -> Task[None]:
        """Do what `ironkv restore --rejoin` does. The nodes do not start yet."""
        cluster = self._cluster
        yield from self._stop(shard)
        self._cut_off(shard)
        self._start_from(backup, shard.machines)
        yield from self._until(lambda: _is_current(shard), f"{shard.name} has no leader")
        process = shard.leader().process
        assert process is not None
        state = process.state_machine
        term = process.driver.core.term
        yield from self._stop(shard)
        cluster.cuts.clear()
        history_id = str(1 + self._chance.getrandbits(62))
        reply = yield from cluster.operator.insist(
            first, "SHARDS", "REJOIN", shard.name, shard.token, history_id
        )
        state.keyspace.observers = Observers()  # those of the stopped process must not run
        enter_history(state.keyspace, reply)
        paths = {machine.id: cluster.path / machine.name for machine in shard.machines}
        members = founders(paths, state.keyspace.tables.sharding, joinable=True)
        for machine in shard.machines:
            machine.lose_disk()
            build(state, term, {machine.id: paths[machine.id]}, shard.name, lambda *_: None, members)

    def _must_be_restored(self, machines: list[Machine], place: int, key: bytes) -> Task[None]:
        def leaders() -> list[Machine]:
            return [each for each in machines if _leads(each)]

        yield from self._until(lambda: bool(leaders()), "a restored shard has no leader")
        process = leaders()[0].process
        assert process is not None
        assert process.keyspace.tables.sharding is not None
        must(process.keyspace.tables.sharding.place == place, "a restored shard has another history")
        has_old_write = any(db.find(key) is not None for db in process.keyspace.used())
        must(not has_old_write, "a restored shard has a write of its old history")
        yield QUIET_MS
        _must_serve(machines)

    # -- steps

    def _stop(self, shard: Shard) -> Task[None]:
        for machine in shard.machines:
            machine.crash()
        yield LATE_MS

    def _cut_off(self, shard: Shard) -> None:
        others = [each for each in self._cluster.by_port.values() if each.shard is not shard]
        self._cluster.cuts += [*product(others, shard.machines), *product(shard.machines, others)]

    def _start_from(self, volumes: dict[Machine, Volume], machines: Iterable[Machine]) -> None:
        for machine in machines:
            volume = volumes[machine]
            machine.lose_disk()
            machine.disk = copy.deepcopy(volume.disk)
            machine.incarnation = volume.incarnation
            shutil.copytree(volume.files, self._cluster.path / machine.name)
        for machine in machines:
            machine.start()

    def _until(self, condition: Callable[[], bool], otherwise: str) -> Task[None]:
        until_ms = self._cluster.world.now + REST_MS
        while not condition():
            must(self._cluster.world.now < until_ms, otherwise)
            yield 20.0

    def _must_stop(self, shard: Shard, machines: list[Machine]) -> Task[None]:
        """Check that these nodes stop serving, and that they remember it without any other shard."""
        yield from self._until(
            lambda: all(each.stop_reason for each in machines), f"{shard.name} serves a log that is obsolete"
        )
        yield 50.0  # for their disks
        self._cut_off(shard)
        for machine in machines:
            machine.crash()
            machine.start()
        yield 400.0
        for machine, slot in product(machines, SLOTS_IN_USE):
            if machine.process is not None and machine.process.keyspace.tables.sharding is not None:
                replies = yield from machine.ask([b"READONLY"], [b"GET", tag_of(slot).encode()])
                is_refused = replies is None or (
                    isinstance(replies[1], Error) and "MOVED" not in str(replies[1])
                )
                must(is_refused, f"{machine.name} answers {replies} after it has stopped serving")
        self._cluster.cuts.clear()


def _leads(machine: Machine) -> bool:
    """Return whether a node leads, and has applied the entries of all earlier leaders."""
    node = machine.process and machine.process.parts.shards.node
    return bool(node and node.own.leads)


def _is_current(shard: Shard) -> bool:
    return _leads(shard.leader())


def _state(shard: Shard) -> Sharding:
    """Return the state of the node that has applied most."""
    process = max(
        (each.process for each in shard.machines if each.process), key=lambda each: each.state_machine.applied
    )
    assert process.keyspace.tables.sharding is not None
    return process.keyspace.tables.sharding


def _newest_place(machine: Machine) -> int:
    sharding = machine.process and machine.process.keyspace.tables.sharding
    return sharding.newest_place if sharding else 0


def _last_heard(shard: Shard, others: list[Shard]) -> dict[Machine, object]:
    """Return the last heartbeat of a shard that each node of the others has accepted."""
    nodes = {
        each: each.process.parts.shards.node for other in others for each in other.machines if each.process
    }
    return {machine: node.directory.heard.get(shard.name) for machine, node in nodes.items() if node}


def _members(shard: Shard) -> list[Machine]:
    """Return the machines that are members. A copy may be from the moment at which one was removed."""
    process = shard.leader().process
    assert process is not None
    return [each for each in shard.machines if each.id in process.driver.core.configuration.everybody]


def _contradicts(state: Sharding, newest: ShardMap) -> bool:
    """Return whether a shard would have to give up a slot that it serves, or serve one without its keys."""
    owned = bits_of(newest.by_name[state.name].slots)
    return any(
        not state.undecided[slot] and state.served[slot] != owned >> slot & 1
        for slot in range(len(state.served))
    )


def _must_stay_apart(survivors: list[Machine]) -> None:
    """Check that a minority of old nodes has found no leader among the new ones."""
    for machine in survivors:
        has_leader = machine.process is not None and machine.process.driver.core.leader is not None
        must(not has_leader, f"{machine.name} has an old history, and takes part in the new one")


def _must_serve(machines: Iterable[Machine]) -> None:
    for machine in machines:
        must(not machine.stop_reason, f"{machine.name} has stopped serving: {machine.stop_reason}")


def _ownership(shard_map: ShardMap) -> object:
    """Return a map without its members, which each shard reports itself, also just before it stops."""
    return [(shard.name, shard.slots) for shard in shard_map.shards], shard_map.moves
