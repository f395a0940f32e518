"""Invariants of a sharded cluster. They are checked after each entry that changes the state of a shard.

Together with `clients` and `proxies`, the simulation checks these rules:

- No two shards ever serve the same slot, and no shard has a map that the first shard has not committed.
- A shard begins to serve a slot with exactly the values and deadlines with which the previous owner stopped,
  and its time is not earlier than that owner's.
- The replies for each key are linearizable, and every error is one that clients of Redis Cluster know.
- KEYS, SCAN, DBSIZE and RANDOMKEY show no arriving or leftover keys. A slot that stays is never refused.
- The replicas of a shard have the same digest at each handover and at the end.
- A deleted user never comes back.
- After the faults, every move finishes, even under constant writes. No keys are left over, and all shards
  have the same map, users and functions.
- With `cluster.sharded`, a shard that loses all its disks refuses every key.
- No node stops serving unless a log has gone back. No shard gains a slot that it has not imported, or loses
  a slot that it has not frozen.
- Through the proxy, each reply is the one that the requests for the slot give if they run once and in order.
  No request gets UNKNOWN or a redirect, and SCAN misses no key that exists throughout. A subscriber gets no
  message twice, and is disconnected if it misses one.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ironkv.modules.shards.machine.shared_state import SharedState
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.commands.table import TABLE
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.slot_ranges import bits_of
from ironkv.state.slots import SLOTS, slot_of
from ironkv.state.types.field_expiry import ExpiringHash
from ironkv.state.types.hashes import Hash
from ironkv.state.types.packing import PackedValue
from tests.recount import RECOUNTED_EVERY, check_size
from tests.sim.checks import must
from tests.sim.mirror import SCOPES, Mirror
from tests.sim.shards.clients import SLOTS_IN_USE
from tests.sim.shards.machine import Machine, Process, Task

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

REST_MS = 20_000.0
"""Time within which a cluster without faults must come to rest."""
NEVER = 1 << 62

Content = dict[tuple[bytes, ...], tuple[Any, int, int]]
"""(Key,) or (key, field) -> its value, the deadline of the key, and that of the field."""


class Left(NamedTuple):
    """Slot at the entry with which a shard has stopped serving it."""

    shard: str
    stamp_ms: int
    content: Content


class _SnapshotCounter(Observer):
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is Cause.SNAPSHOT:
            self._cluster.counts["snapshots installed"] += 1


class Checks:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.map = ShardMap(b"", ())
        """Newest map that the first shard has committed."""
        self._maps: dict[int, ShardMap] = {}
        self._applied = dict.fromkeys(cluster.shards, 0)
        """Highest index that a node of each shard has applied."""
        self._states: dict[Shard, Sharding] = {}
        self._served: dict[Shard, int] = {}
        self._left: dict[int, Left] = {}
        self._digests: dict[tuple[Shard, int], bytes] = {}
        self._may_lose_logs = False
        self.later_maps: list[ShardMap] = []
        """Maps that nodes of the first shard have applied since `allow_lost_logs`."""

    def allow_lost_logs(self) -> None:
        """Check from now on only what must hold even if the log of a shard goes back."""
        self._may_lose_logs = True

    def watch(self, process: Process) -> None:
        """Check each entry that a process applies."""
        run = process.state_machine.run
        keyspace = process.keyspace
        machine = process.machine
        mirror = Mirror(keyspace, self._cluster.knobs.chance("mirror").choice(SCOPES))

        def watched(index: int, stamp_ms: int, items: Sequence[object], receipts: Any = ()) -> list[Any]:
            before = keyspace.tables.sharding
            evicted = keyspace.counters.evicted
            replies = run(index, stamp_ms, items, receipts)
            mirror.check(f"{machine.name} at entry {index}")
            if index % RECOUNTED_EVERY == 0:
                check_size(keyspace)
            must(
                not process.state_machine.failed_effects,
                f"an effect of entry {index} fails on {machine.name}",
            )
            is_new = index > self._applied[machine.shard]
            after = keyspace.tables.sharding
            if before is not None and after is not None and after is not before:
                _changes_only_slots_of_its_hand_over(before, after)
            if self._may_lose_logs:
                if after is not None and after.is_first:
                    self.later_maps.append(after.map)
                return replies
            if is_new:
                self._applied[machine.shard] = index
                self._cluster.access.check_state(machine, keyspace)
                self._cluster.counts["entries"] += 1
                self._cluster.counts["keys evicted"] += keyspace.counters.evicted - evicted
            if after is not None and after is not before:
                if is_new:
                    self._changed(machine, keyspace, after)
                if before is not None and before.served != after.served:
                    self._same_digest(machine, index, keyspace)
            return replies

        process.state_machine.run = watched  # type: ignore[method-assign]
        keyspace.observers.add(_SnapshotCounter(self._cluster))

    def has_joined(self, shard: Shard) -> bool:
        return shard in self._states

    def _same_digest(self, machine: Machine, index: int, keyspace: Keyspace) -> None:
        if len(machine.shard.machines) > 1:
            digest = digest_of_keyspace(keyspace)
            first = self._digests.setdefault((machine.shard, index), digest)
            must(first == digest, f"{machine.name} has another state at entry {index} than its peers")

    # -- the committed state of each shard

    def _changed(self, machine: Machine, keyspace: Keyspace, now: Sharding) -> None:
        shard = machine.shard
        before = self._states.get(shard, now)
        self._states[shard] = now
        if now.is_first:
            self.map = self._maps[now.map.version] = now.map
        must(self._maps.get(now.map.version) == now.map, f"{shard.name} has a map that was never committed")
        if shard not in self._served or now.served != before.served:
            self._serves(shard, keyspace, int.from_bytes(now.served, "little"))
        if self._cluster.chance.random() < 0.1:
            self._lists_only_its_keys(machine, keyspace, now)
        self._report_steps(machine, before, now)

    def _serves(self, shard: Shard, keyspace: Keyspace, served: int) -> None:
        before = self._served.get(shard, served)
        self._served[shard] = served
        for other, its in self._served.items():
            must(other is shard or not its & served, f"{shard.name} and {other.name} serve the same slot")
        for slot in SLOTS_IN_USE:
            had = before >> 8 * slot & 1
            has = served >> 8 * slot & 1
            if had and not has:
                self._left[slot] = Left(shard.name, keyspace.stamp_ms, content_of(keyspace, slot))
            elif has and not had:
                must(slot in self._left, f"{shard.name} serves slot {slot}, which no shard has given up")
                self._takes_over(shard, keyspace, slot, self._left.pop(slot))

    def _takes_over(self, shard: Shard, keyspace: Keyspace, slot: int, left: Left) -> None:
        """Check that a shard serves a slot exactly as the last one has left it, apart from expiry."""
        now_ms = keyspace.stamp_ms
        what = f"{shard.name} has taken slot {slot} from {left.shard}"
        must(now_ms >= left.stamp_ms, f"{what}, but its time is behind, and expired keys come back")
        wanted = _live(left.content, now_ms)
        found = _live(content_of(keyspace, slot), now_ms)
        wrong = {name: (wanted.get(name), found.get(name)) for name in sorted(wanted | found)}
        wrong = {name: pair for name, pair in wrong.items() if pair[0] != pair[1]}
        must(not wrong, f"{what} with other keys (as left, as taken): {wrong}")
        cluster = self._cluster
        source = self._cluster.by_name[left.shard]
        cluster.counts["keys compared"] += len(found)
        if source is not shard and self._states[source].is_frozen:
            cluster.clients.meet_former_owner(slot, source, shard)

    def _lists_only_its_keys(self, machine: Machine, keyspace: Keyspace, sharding: Sharding) -> None:
        db = keyspace.database(0)
        owned = bits_of(sharding.own.slots if sharding.own else ())
        own = {key for slot in SLOTS_IN_USE if owned >> slot & 1 for key in db.values[slot]}
        if all(owned >> slot & 1 or not db.values[slot] for slot in SLOTS_IN_USE):
            return
        self._cluster.counts["listings"] += 1
        args = (
            self._cluster.chance.choice(("KEYS *", "SCAN 0 COUNT 1000", "DBSIZE", "RANDOMKEY"))
            .encode()
            .split()
        )
        reply: Any = TABLE[args[0]].handler(db, args, keyspace.now_ms)
        if args[0] == b"DBSIZE":
            must(reply == len(own), f"DBSIZE of {machine.name} is {reply}, and it owns {len(own)} keys")
            return
        keys = {b"KEYS": reply, b"SCAN": reply and reply[-1]}.get(args[0], [reply] if reply else [])
        must(own >= {*keys}, f"{args[0]!r} at {machine.name} shows keys of the slots {[*map(slot_of, keys)]}")

    def _report_steps(self, machine: Machine, before: Sharding, now: Sharding) -> None:
        step = self._cluster.faults.step
        if now.is_first and now.map.last_move > before.map.last_move:
            step("planned", machine, now.map.moves[-1])
        if now.is_first and now.map is not before.map:
            for move in before.map.moves:
                if now.map.owners[move.slots[0][0]].name == move.target:
                    self._cluster.counts["moves"] += 1
                    step("finished", machine, move)
        if now.is_undecided and not before.is_undecided:
            step("frozen" if now.is_frozen else "imported", machine, now.move)
        if before.is_undecided and not now.is_undecided:
            step("learned", machine, before.move)

    # -- after the storm

    def wait_for_rest(self) -> Task[None]:
        world = self._cluster.world
        until = world.now + REST_MS
        while unrest := self._unrest():
            must(world.now < until, f"long after the last fault, {unrest}")
            yield 20.0

    def _unrest(self) -> str:
        """Return what has not come to rest yet, or an empty string."""
        cluster = self._cluster
        if self.map.moves:
            return f"{self.map.moves[0]} does not end"
        if cluster.operator.busy or cluster.clients.in_flight:
            return "commands do not succeed"
        if cluster.proxies is not None and cluster.proxies.busy:
            return "requests through the proxy get no reply"
        shared = set()
        for machine in cluster.by_port.values():
            process = machine.process
            listed = self.map.by_name.get(machine.shard.name)
            if not machine.life:
                continue
            must(not machine.stop_reason, f"{machine.name} has stopped serving: {machine.stop_reason}")
            sharding = process and process.keyspace.tables.sharding
            if not process or not sharding or process.state_machine.applied < self._applied[machine.shard]:
                return f"{machine.name} does not catch up"
            if sharding.map != self.map:
                return f"{machine.name} has version {sharding.map.version} of the map, not {self.map.version}"
            for db in process.keyspace.used():
                for slot in SLOTS_IN_USE:
                    if db.values[slot] and (db.index or self.map.owners[slot] is not listed):
                        return f"{machine.name} keeps leftover keys in database {db.index}"
            if listed is not None:
                if [each.port for each in listed.members] != [each.port for each in machine.shard.machines]:
                    return f"the map names other members of {listed.name}"
                shared.add(SharedState.of(process.keyspace).encode())
        return "the shards have different users or functions" if len(shared) > 1 else ""

    def at_last(self) -> None:
        must(sum(each.bit_count() for each in self._served.values()) == SLOTS, "a slot is not served")
        for machine in self._cluster.by_port.values():
            if machine.process is not None:
                self._same_digest(machine, machine.process.state_machine.applied, machine.process.keyspace)
        history = self._cluster.clients.history
        history.check()
        self._cluster.counts["keys not judged"] += history.undecided


def _changes_only_slots_of_its_hand_over(before: Sharding, after: Sharding) -> None:
    if before.owned != after.owned:
        changed = int.from_bytes(before.owned) ^ int.from_bytes(after.owned)
        must(
            not changed & ~int.from_bytes(before.undecided),
            f"{before.name} gains or loses a slot that it has neither imported nor frozen",
        )


def content_of(keyspace: Keyspace, slot: int) -> Content:
    """Return all that a slot holds. Each field of a hash is an item, because it may expire alone."""
    db = keyspace.database(0)
    content: Content = {}
    for key, stored in db.values[slot].items():
        deadline_ms = (db.deadlines[slot] or {}).get(key, NEVER)
        value: Any = stored.unpacked() if type(stored) is PackedValue else stored
        if isinstance(value, Hash):
            deadlines = value.deadlines_by_field() if type(value) is ExpiringHash else {}
            for field in value.fields():
                content[key, field] = value.get(field), deadline_ms, deadlines.get(field, NEVER)
        elif type(value) is bytes:
            content[key,] = value, deadline_ms, NEVER
        else:
            items = [item for piece in value.pieces(1_000) for item in piece]
            content[key,] = (value.type_name, value.encoding(), items), deadline_ms, NEVER
    return content


def _live(content: Content, now_ms: int) -> Content:
    return {name: item for name, item in content.items() if min(item[1:]) > now_ms}
