"""The operator: founds, adds and removes shards, orders moves, and changes users and functions."""

from typing import TYPE_CHECKING, Any, Final

from ironkv.modules.shards.machine.effects import Part
from ironkv.modules.shards.node import export
from ironkv.modules.shards.node.messages import Body, PartOffer
from ironkv.state.slot_ranges import format_ranges
from tests.sim.checks import must
from tests.sim.shards.clients import MOVING_SLOTS, tag_of
from tests.sim.shards.machine import Machine, Task
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Cluster, Shard

ROUNDS: Final = 4
"""Orders to move slots in one run."""
ROUND_MAX_MS: Final = 500.0
"""Time after which the next order follows, although moves are still under way."""
CLOCKS_MAX_MS: Final = 60_000.0
FLOOD_PARTS_MAX: Final = 150
"""More parts than a move of one slot needs, whose changes it copies at most as often as it has keys."""
LIBRARY: Final = b"#!lua name=lib\nredis.register_function('f', function() return %d end)"


class Operator:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._chance = cluster.chance
        self._first = cluster.shards[0]
        self._joined = [self._first]
        self.busy = 0
        """Number of its tasks that go on beside the moves."""

    def order(self, shard: Shard, *words: bytes | str) -> Task[Any]:
        """Send a command to the leader of a shard. Return its reply, or an error without one."""
        args = [word.encode() if isinstance(word, str) else word for word in words]
        replies = yield from shard.leader().ask(args)
        return Error("no reply") if replies is None else replies[0]

    def insist(self, shard: Shard, *words: bytes | str, done: str = "\n") -> Task[Any]:
        """Repeat a command until it succeeds, or its error has the text `done`."""
        while True:
            reply = (yield from self.order(shard, *words)) if shard.leader().leads else Error("no leader")
            if not isinstance(reply, Error) or done in str(reply):
                return reply
            yield 15.0

    def beside(self, task: Task[Any]) -> None:
        """Begin a task that must end before the run does."""

        def counted() -> Task[None]:
            yield from task
            self.busy -= 1

        self.busy += 1
        self._cluster.spawn(counted())

    # -- shards

    def found(self, *, all_at_once: bool = False) -> Task[None]:
        """Start the first shards. One of three or more may be left for the storm."""
        shards = self._cluster.shards
        first = self._first
        if len(shards) > 2 and not all_at_once and self._chance.random() < 0.4:
            shards = shards[:-1]
        for machine in (machine for shard in shards for machine in shard.machines):
            machine.start()
        yield from self.found_group(first)
        yield from self.insist(first, "SHARDS", "INIT", first.name, first.token)
        for shard in shards[1:]:
            yield from self._add(shard)

    def found_group(self, shard: Shard) -> Task[None]:
        """Repeat RAFT FOUND until the empty nodes of a shard have a leader."""
        while not shard.leader().leads:
            yield from self._chance.choice(shard.machines).ask([b"RAFT", b"FOUND"])
            yield 50.0

    def _add(self, shard: Shard) -> Task[None]:
        self._joined.append(shard)
        for machine in shard.machines:
            machine.start()
        yield from self.found_group(shard)
        while True:
            known = yield from self.insist(self._first, "SHARDS", "MAP")
            words = "SHARDS", "JOIN", shard.name, shard.token, known
            reply = yield from self.insist(shard, *words, done="the ")
            if reply == b"OK" or "already" in str(reply):
                break
            yield 15.0
        yield from self.insist(self._first, "SHARDS", "ADD", shard.name, shard.token)

    def _remove(self, shard: Shard) -> Task[None]:
        """Move all slots of a shard away, and try to remove it. It may be added again later."""
        owned = self._cluster.checks.map.by_name[shard.name].slots
        if owned and self._chance.random() < 0.9:  # else it must be refused
            yield from self._move(self._first, format_ranges(owned))
            yield from self._wait()
        if (yield from self.order(self._first, "SHARDS", "REMOVE", shard.name)) == b"OK":
            self._cluster.counts["shards removed"] += 1

    # -- the storm

    def storm(self) -> Task[None]:
        cluster = self._cluster
        chance = self._chance
        for _ in range(ROUNDS):
            cluster.faults.aim()
            listed = [cluster.by_name[each.name] for each in cluster.checks.map.shards]
            absent = [each for each in cluster.shards if each not in listed]
            if absent and not self.busy and chance.random() < 0.7:
                cluster.counts["shards added"] += 1
                shard = absent[0]
                again = self.insist(self._first, "SHARDS", "ADD", shard.name, shard.token)
                self.beside(again if shard in self._joined else self._add(shard))
            if chance.random() < 0.3:
                self.beside(self._change_shared_state(chance.choice(listed)))
            if chance.random() < 0.25:
                self.beside(cluster.access.revoke_user())
            if chance.random() < 0.25:
                self.beside(cluster.access.grow(chance.choice(listed)))
            if len(listed) > 1 and chance.random() < 0.12:
                yield from self._remove(chance.choice(listed[1:]))
                continue
            for _ in range(chance.choice((1, 1, 1, 2))):
                yield from self._move_any(listed)
            yield from self._wait()

    def _move_any(self, listed: list[Shard]) -> Task[None]:
        chance = self._chance
        low = chance.choice(MOVING_SLOTS)
        high = min(low + chance.choice((0, 0, 1, 2)), MOVING_SLOTS[-1])
        owner = self._cluster.checks.map.owners[low].name
        yield from self._move(
            chance.choice([s for s in listed if s.name != owner] or listed), f"{low}-{high}"
        )

    def _move(self, target: Shard, slots: str) -> Task[None]:
        for _ in range(20):
            if self._first.leader().leads:
                break
            yield 15.0
        yield from self.order(self._first, "SHARDS", "MOVE", target.name, slots)

    def _wait(self) -> Task[None]:
        """Wait for the moves. The next ones may begin before all shards know how these have ended."""
        world = self._cluster.world
        until = world.now + ROUND_MAX_MS
        while self._cluster.checks.map.moves and world.now < until:
            yield 3.0
        yield self._chance.choice((0.0, 10.0, 40.0))

    def move_under_flood(self) -> Task[None]:
        """Move a slot whose keys change faster than they are copied. Nothing fails meanwhile."""
        cluster = self._cluster
        slot = MOVING_SLOTS[0]
        source = cluster.by_name[cluster.checks.map.owners[slot].name]
        others = [each.name for each in cluster.checks.map.shards if each.name != source.name]
        keys = [f"{tag_of(slot)}flood{number}".encode() for number in range(5)]
        numbers = {0}

        def write_on(to: Machine, body: Body, size: int) -> None:
            # The pieces of a large value do not count, because their number depends on its size.
            if type(body) is PartOffer and type(body.part) is Part and body.part.number not in numbers:
                numbers.add(body.part.number)
                must(len(numbers) < FLOOD_PARTS_MAX, "a move does not end under constant writes")
                cluster.spawn(source.leader().ask([b"MSET", *(word for key in keys for word in (key, b"x"))]))

        if others:
            yield from self._wait_for_clocks(source, cluster.by_name[others[0]])
            cluster.on_message = write_on
            cluster.counts["floods"] += 1
            yield from self.insist(self._first, "SHARDS", "MOVE", others[0], str(slot), done="moving already")

    def _wait_for_clocks(self, *shards: Shard) -> Task[None]:
        """Wait until the clocks allow a move. A shard takes over a time that is ahead with the slots."""
        world = self._cluster.world
        until = world.now + CLOCKS_MAX_MS
        while True:
            times = [_time_of(shard.leader()) for shard in shards]
            if max(times) - min(times) < export.SKEW_MAX_MS:
                return
            must(world.now < until, "a clock stays ahead of its machines")
            yield 100.0

    def cancel(self, *, again: bool) -> Task[None]:
        """Cancel all moves. With `again`, order the first of them once more directly behind that."""
        commands = [[b"SHARDS", b"CANCEL"]]
        moves = self._cluster.checks.map.moves
        if again and moves:
            commands.append(
                [b"SHARDS", b"MOVE", moves[0].target.encode(), format_ranges(moves[0].slots).encode()]
            )
        replies = yield from self._first.leader().ask(*commands)
        self._cluster.counts["moves cancelled"] += replies[0] if replies and type(replies[0]) is int else 0

    def _change_shared_state(self, shard: Shard) -> Task[None]:
        number = self._chance.randrange(3)
        changes: list[tuple[bytes | str, ...]] = [
            ("ACL", "SETUSER", f"user{number}", "on", "nopass", "+get"),
            ("ACL", "DELUSER", f"user{number}"),
            ("FUNCTION", "LOAD", "REPLACE", LIBRARY % number),
            ("FUNCTION", "LOAD", LIBRARY % number),
            ("CONFIG", "SET", "zset-max-listpack-entries", str(number)),
        ]
        for words in self._chance.choices(changes, k=2):
            reply = yield from self.order(shard, *words)
            self._cluster.counts["loads refused"] += "already exists" in str(reply)


def _time_of(machine: Machine) -> int:
    """Return the cluster time in ms on a running machine, whose clock can be read only in its own turn."""
    process = machine.process
    assert process is not None
    times: list[int] = []
    machine.do(lambda: times.append(process.group.leader_time_ms()))
    return times[0]
