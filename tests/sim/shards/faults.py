"""Faults: what may fail at a step of a move. Each fault heals by itself after a short time."""

import contextlib
from collections.abc import Callable, Hashable, Iterator
from itertools import product
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from ironkv.modules.shards.machine.effects import Finish, Freeze, Part, PartWithPiece, ShardStep, Sweep
from ironkv.modules.shards.machine.parts import Backlog, Copies
from ironkv.modules.shards.node.export import SKEW_MAX_MS
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import Move
from ironkv.state.slot_ranges import slots_in
from tests.sim.checks import must
from tests.sim.shards.machine import CLUSTER_PORTS, HOST, Machine, Task
from tests.support.exceptions import Planted, PlantedMemoryError

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

STEPS: Final = (
    "planned",  # the first shard has applied SHARDS MOVE
    "opening",  # the target proposes part 0
    "copying",  # the target proposes a part with keys
    "piece",  # the target proposes a part with a piece of a large value
    "freezing",  # the source proposes the freeze
    "frozen",
    "last part",  # the target proposes it
    "imported",
    "finishing",  # the first shard proposes the new owner
    "finished",
    "learned",  # source or target has recorded how the move has ended
    "sweeping",  # a shard proposes to delete leftover keys
)
FAULTS: Final = (
    "crash", "crash all", "power cut", "pause", "isolate", "cut shards", "delay", "lost map", "lost disk",
    "snapshot", "transfer", "members", "full disk", "memory", "exception", "clock", "cancel",
    "cancel, again",
    "freeze", "freeze all", "copy volumes",
)  # fmt: skip
OF_THREE: Final = ("isolate", "lost disk", "transfer", "members")
"""Faults that need a shard of several nodes."""
NEVER_TERMINATED: Final = (8, 25, 61, 1000255, 1000485, 4500145, 4600547, 4601382, 4600673, 310)
"""Seeds of failed_seeds.txt from before a transfer could be a SIGTERM. It would change their runs."""
NEVER_HANGING: Final = NEVER_TERMINATED
"""Seeds of failed_seeds.txt from before disks could hang."""


class Faults:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster = cluster
        self._chance = cluster.chance
        self._world = cluster.world
        self._aimed: list[tuple[str, str]] = []
        """Faults that wait for their step."""
        self._heals: list[Callable[[], Any]] = []
        self._errors: list[Exception] = []
        """Exceptions that a source meets when it takes its next parts."""
        self._move: Move | None = None
        """Move that has taken the last step."""
        may_terminate = seed not in NEVER_TERMINATED
        self._terminates = may_terminate and cluster.knobs.chance("SIGTERM").random() < 0.5
        # A drawn limit is smaller than the lead from which a clock slows down.
        has_real_limit = "modules.shards.node.export.SKEW_MAX_MS" not in cluster.knobs.constants
        self._runs_ahead = has_real_limit and cluster.knobs.chance("clock ahead").random() < 0.3
        self._has_outages = seed not in NEVER_HANGING and cluster.knobs.chance("outages").random() < 0.4
        if self._has_outages:
            cluster.knobs.draw_for_hanging_disks()

    def aim(self) -> None:
        """Choose the faults for the next move."""
        for _ in range(self._chance.choice((1, 1, 2, 3))):
            self._aimed.append((self._chance.choice(STEPS), self._chance.choice(FAULTS)))
        if self._chance.random() < 0.3:  # the source stays frozen while the target serves
            self._aimed.append(("imported", "lost map"))
        if self._chance.random() < 0.4:  # a value has arrived in part
            self._aimed.append(("piece", self._chance.choice(FAULTS)))
        if self._chance.random() < 0.3:  # for `histories`
            self._aimed.append((self._chance.choice(STEPS), "copy volumes"))
        if self._runs_ahead:  # once in a run, because moves then wait for many seconds
            self._runs_ahead = False
            self._aimed.append(("opening", "clock ahead"))
        if self._has_outages and self._chance.random() < 0.5:
            self._aimed.append((self._chance.choice(STEPS), "hang"))
        if self._cluster.evicts and self._chance.random() < 0.4:  # only these evict keys that are copied
            self._aimed.append((self._chance.choice(("copying", "freezing")), "memory"))

    def end(self) -> None:
        """End all faults."""
        self._aimed.clear()
        self._errors.clear()
        self._cluster.clients.is_active = False
        self._world.run_until(self._world.now)  # a fault may be about to strike
        while self._heals:
            self._heals.pop()()
        for machine in self._cluster.by_port.values():
            machine.disk.cut_in = 0
            if machine.life:
                machine.start()

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Observe the steps that leaders propose. `checks` reports those that are applied."""
        submit = OwnLog.submit

        def observed(own: OwnLog, name: Hashable, step: ShardStep, *more: Any, **named: Any) -> Any:
            before = len(own.in_flight)
            move = own.sharding.move
            refusal = submit(own, name, step, *more, **named)
            machine: Any = self._world.turn_of
            if len(own.in_flight) > before:
                match step:
                    case PartWithPiece(is_last=False):
                        self._cluster.counts["pieces"] += 1
                        self.step("piece", machine, move)
                    case Part():
                        self.step(
                            "last part" if step.is_last else "copying" if step.number else "opening",
                            machine,
                            move,
                        )
                    case Freeze():
                        self.step("freezing", machine, move)
                    case Finish():
                        self.step(
                            "finishing", machine, next(m for m in own.sharding.map.moves if m.id == step.move)
                        )
                    case Sweep():
                        self.step("sweeping", machine, self._move)
            return refusal

        take = Backlog.take

        def failing(backlog: Backlog) -> Copies:
            copies = take(backlog)
            if self._errors:  # the keys have left the backlog
                raise self._errors.pop()
            return copies

        with mock.patch.object(OwnLog, "submit", observed), mock.patch.object(Backlog, "take", failing):
            yield

    def step(self, step: str, machine: Machine, move: Move | None) -> None:
        """Set off the requests and the faults for a step that a machine has just taken."""
        cluster = self._cluster
        self._move = move
        assert move is not None
        cluster.tell(f"step: {step} at {machine.name}, {move}")
        cluster.clients.meet_step(slots_in(move.slots), machine)
        if (proxies := cluster.proxies) is not None:
            if cluster.clients.is_active and step == "opening":
                proxies.lose_wave(cluster.by_name[move.source].leader(), slots_in(move.slots))
            proxies.meet_step()
            if cluster.clients.is_active and proxies.chance.random() < 0.05:
                proxies.hold_replies(machine)
            elif cluster.clients.is_active and step == "opening" and proxies.chance.random() < 0.4:
                # The source still runs the next writes, and their slots move before the proxy knows that.
                proxies.hold_replies(cluster.by_name[move.source].leader())
        for aimed in [each for each in self._aimed if each[0] == step]:
            fault = aimed[1]
            concerned = [machine.shard, machine.shard, cluster.shards[0]]
            concerned += cluster.by_name[move.source], cluster.by_name[move.target]
            concerned += [cluster.by_name[move.source]] * 5 * (fault in ("memory", "lost map"))
            fitting = [shard for shard in concerned if self._fits(fault, shard)]
            if fitting:
                self._aimed.remove(aimed)
                cluster.spawn(self.strike(step, fault, self._chance.choice(fitting), move))

    def _fits(self, fault: str, shard: Shard) -> bool:
        if (fault in OF_THREE and len(shard.machines) == 1) or (fault == "lost map" and shard.number == 1):
            return False
        # Only one node at a time may lack what it has promised (`raft.voters`).
        return fault not in ("lost disk", "members") or not (
            shard.has_changed or any(machine.is_recovering for machine in shard.machines)
        )

    def _for_a_while(
        self, *heals: Callable[[], Any], choices_ms: tuple[int, ...] = (5, 40, 150, 300)
    ) -> None:
        def heal() -> None:
            for each in heals:
                if each in self._heals:
                    self._heals.remove(each)
                    each()

        self._heals += heals
        self._world.after(self._chance.choice(choices_ms), heal)

    def _cut(self, pairs: list[tuple[Machine, Machine]]) -> None:
        cuts = self._cluster.cuts
        cuts += pairs
        self._for_a_while(lambda: [cuts.remove(pair) for pair in pairs])

    def _crash(self, *machines: Machine) -> None:
        for machine in machines:
            machine.crash()
        self._for_a_while(*(machine.start for machine in machines))

    def strike(self, step: str, fault: str, shard: Shard, move: Move | None) -> Task[None]:
        """Let a fault happen to a shard. Only a cancellation needs `move`."""
        cluster = self._cluster
        chance = self._chance
        if chance.random() < 0.5:  # by then the entry may be on some disks
            yield cluster.delay() + chance.expovariate(1 / cluster.disk_ms)
        if not (cluster.clients.is_active and self._fits(fault, shard)):
            return
        cluster.counts[step, fault] += 1
        leader = shard.leader()
        peers = [each for each in shard.machines if each is not leader]
        victim = chance.choice([leader, leader, *peers])
        cluster.tell(f"fault: {fault} at {leader.name} or {victim.name}")
        match fault:
            case "crash":
                self._crash(leader)
            case "crash all":
                self._crash(*shard.machines)
            case "power cut":
                leader.disk.cut_in, leader.disk.cut_lands = 1, chance.random() < 0.5
            case "pause":
                leader.pause()
                self._for_a_while(leader.resume)
            case "freeze" | "freeze all":  # as by SIGSTOP, while leaders and maps change
                for machine in [victim] if fault == "freeze" else shard.machines:
                    machine.pause()
                    self._for_a_while(machine.resume, choices_ms=(400, 700))
            case "hang":  # the leader stays, and holds new writes
                ends_at = self._world.now + chance.choice((300, 900))
                for machine in chance.choice((shard.machines, peers or shard.machines)):
                    machine.disk_hangs_until = ends_at
            case "copy volumes":
                cluster.histories.copy_volumes(shard)
            case "isolate":  # other shards and clients still reach it
                self._cut([*product(peers, [leader]), *product([leader] * chance.randrange(2), peers)])
            case "cut shards":
                others = [each for each in cluster.by_port.values() if each.shard is not shard]
                inward = [*product(others, shard.machines)]
                outward = [*product(shard.machines, others)]
                self._cut(chance.choice((inward, outward, inward + outward)))
            case "delay":
                cluster.slow_until[shard] = self._world.now + chance.choice((20, 100, 300))
            case "lost map":
                cluster.without_map.append(shard)
                self._for_a_while(lambda: cluster.without_map.remove(shard))
            case "lost disk":
                victim.lose_disk()
                for machine in shard.machines:
                    self._snapshot(machine)
                self._world.after(chance.choice((5, 120, 120)), victim.start)
            case "snapshot" if peers and chance.random() < 0.7:  # a follower needs the leader's snapshot
                peers[0].crash()
                yield chance.choice((10.0, 30.0))
                self._snapshot(leader)
                self._world.after(120, peers[0].start)
            case "snapshot":
                for machine in shard.machines:
                    self._snapshot(machine)
                yield chance.choice((1.0, 15.0, 15.0))
                if cluster.clients.is_active:
                    self._crash(victim)
            case "transfer" if self._terminates:
                leader.terminate()
            case "transfer":
                yield from leader.ask([b"RAFT", b"TRANSFER"])
            case "members":
                shard.has_changed = True
                cluster.operator.beside(self._remove_and_add(victim))
            case "full disk":
                self._fill_disk(leader)
            case "memory":
                leader.do(lambda: self._limit_memory(leader, is_short=True))
                self._for_a_while(lambda: leader.do(lambda: self._limit_memory(leader, is_short=False)))
            case "exception":
                self._errors.append(chance.choice((PlantedMemoryError(), Planted())))
            case "clock":  # a small difference counts only at an election
                wall_off_ms = cluster.wall_off()
                for machine in shard.machines:
                    machine.wall_off_ms = wall_off_ms
                self._crash(leader)
            case "clock ahead":
                yield from self._run_ahead(shard)
            case _:
                assert move is not None
                yield from cluster.operator.cancel(again=fault != "cancel")
                if fault != "cancel":  # the target still has these keys
                    yield from cluster.clients.delete_some(move.slots[0][0], cluster.by_name[move.source])

    def _run_ahead(self, shard: Shard) -> Task[None]:
        """Elect a leader while the clocks of a shard are too far ahead for a move, and then correct them."""
        for machine in shard.machines:
            machine.wall_off_ms = 1.4 * SKEW_MAX_MS

        def correct() -> None:
            for machine in shard.machines:
                machine.wall_off_ms = 0.0

        self._heals.append(correct)
        yield 60.0  # the nodes report their clocks
        if self._cluster.clients.is_active:
            self._crash(shard.leader())
        yield 700.0
        correct()

    def lose_all_disks(self, shard: Shard) -> Task[None]:
        """Start a shard with empty disks. From then on it must refuse all keys."""
        machines = [each for each in shard.machines if each.life]
        for machine in machines:
            machine.lose_disk()
        for machine in machines:
            machine.start()
        self._cluster.counts["shards lost"] += bool(machines)
        if machines:  # an operator founds the shard again by mistake
            self._cluster.spawn(self._cluster.operator.found_group(shard))
        for machine in machines * 12:
            yield self._chance.uniform(0, 30)
            replies = yield from machine.ask([b"READONLY"], [b"GET", b"a"], [b"SET", b"a", b"1"])
            for reply in (replies or ())[1:]:
                is_refused = str(reply).startswith(("CLUSTERDOWN", "LOADING", "MISCONF"))
                must(is_refused, f"{machine.name} answers {reply!r} after its shard has lost all disks")

    def _snapshot(self, machine: Machine) -> None:
        machine.do(lambda: machine.process and machine.process.persistence.begin())

    def _limit_memory(self, machine: Machine, *, is_short: bool) -> None:
        """Lower `maxmemory` to a few keys less than the node has, or restore it."""
        if (process := machine.process) is not None:
            limit = self._cluster.limits["maxmemory"]
            if is_short:
                limit = max(process.keyspace.settled_bytes() - 600, 1)
            process.server.live_settings.change({"limits.maxmemory": limit})

    def _fill_disk(self, machine: Machine) -> None:
        """Leave only the reserve of the disk, or nothing."""
        disk = machine.disk
        disk.free_bytes, disk.full = 2 << 20, self._chance.random() < 0.5

        def make_room() -> None:
            disk.make_room()
            disk.full = False
            machine.start()

        self._for_a_while(make_room)

    def _remove_and_add(self, machine: Machine) -> Task[None]:
        shard = machine.shard
        operator = self._cluster.operator
        yield from operator.insist(shard, "RAFT", "REMOVE", machine.id, done="not a member")
        yield self._chance.choice((0.0, 50.0))
        address = HOST, str(machine.port), str(machine.port + CLUSTER_PORTS)
        for delay_ms in (0.0, 400.0):  # the network may repeat a removal that a follower has passed on
            yield delay_ms
            yield from operator.insist(shard, "RAFT", "ADD", machine.id, *address, done="member already")
