"""Choice of each slot's copy, for every combination of cuts through runs of moves that end in any way."""

from collections import Counter
from dataclasses import dataclass
from itertools import product
from random import Random

from msgspec.structs import replace

from ironkv.modules.archive.store.restore_points import LogExcerpt, ShardState, choose
from ironkv.modules.shards.state.shard_map import Shard, ShardMap
from ironkv.modules.shards.state.sharding import ImportState, Sharding
from ironkv.state.slot_ranges import ALL_SLOTS, bits_of
from tests.profiles import scaled

NAMES = "abc"
MOVING = (5, 6)
NEVER = 1 << 30


@dataclass
class Stage:
    """State of one shard between two of its steps."""

    sharding: Sharding
    periods: dict[int, int]
    """By slot of which it has all keys: the number of the period of serving that has last changed them."""
    ends: int = NEVER


class Run:
    """Three shards that take the steps of moves in a random order, and learn each map late or not at all."""

    def __init__(self, seed: int, steps: int) -> None:
        shards = tuple(Shard(name, name.encode(), ALL_SLOTS if name == "a" else ()) for name in NAMES)
        known = ShardMap(b"a", shards)
        self.now = 0
        self._chance = Random(seed)
        self.stages = {name: [Stage(Sharding(name, name.encode(), known), {})] for name in NAMES}
        self.stages["a"][0].periods = dict.fromkeys(MOVING, 0)
        self.begins = {slot: [0] for slot in MOVING}
        """Times at which a shard began to serve a slot, or served it again after a freeze."""
        while self.now < steps:
            self._step(self._chance.choice(NAMES))

    def _of(self, name: str) -> Sharding:
        return self.stages[name][-1].sharding

    def _step(self, name: str) -> None:
        own = self._of(name)
        chance = self._chance
        newest = self._of("a").map
        move = own.move
        action = chance.choice(["learn", "move", "move", "decide", "decide"])
        if action == "learn":
            self._become(own.with_map(newest))
        elif action == "decide" and name == "a":
            self._become(own.with_map(self._decided(newest)))
        elif move is None or own.is_undecided:
            return
        elif move.source == name:
            if (target := self._of(move.target)).move == move and target.imported is not None:
                self._become(replace(own, is_frozen=True))
        elif own.imported is None:
            self._become(replace(own, imported=ImportState((1, 0), 1)))
        elif (source := self.stages[move.source][-1]).sharding.move == move and source.sharding.is_frozen:
            slot = move.slots[0][0]
            self._become(replace(own, imported=ImportState((1, 0), 2, True)), {slot: source.periods[slot]})

    def _decided(self, known: ShardMap) -> ShardMap:
        chance = self._chance
        slot = self._chance.choice(MOVING)
        move = next((each for each in known.moves if each.slots == ((slot, slot),)), None)
        if move is None:
            return known.planned([(chance.choice(NAMES), ((slot, slot),))])
        source = self._of(move.source)
        target = self._of(move.target)
        if target.move == move and target.is_undecided and chance.random() < 0.7:
            return known.finished(move.id)
        is_late = source.move == move and source.is_frozen
        return known.cancelled([move.id]) if chance.random() < (0.25 if is_late else 0.02) else known

    def _become(self, sharding: Sharding, arrived: dict[int, int] | None = None) -> None:
        before = self.stages[sharding.name][-1]
        if sharding == before.sharding:
            return
        self.now = before.ends = self.now + 1
        foreign = bits_of(sharding.foreign)
        periods = {slot: n for slot, n in before.periods.items() if not foreign >> slot & 1}
        for slot in MOVING:
            if sharding.served[slot] and not before.sharding.served[slot]:
                assert periods[slot] == len(self.begins[slot]) - 1, "the model itself has lost writes"
                periods[slot] += 1
                self.begins[slot].append(self.now)
        self.stages[sharding.name].append(Stage(sharding, periods | (arrived or {})))

    def excerpt(self, name: str, first: int, cut: int) -> LogExcerpt:
        stages = self.stages[name]
        excerpt = LogExcerpt(stages[first].sharding, ShardState(first, stages[first].sharding))
        for entry in range(first + 1, cut + 1):
            excerpt.extend(entry, stages[entry].sharding)
        return excerpt


def check(run: Run, excerpts: dict[str, LogExcerpt], seen: Counter[str], *, is_whole: bool) -> None:
    copies, unsure = choose(excerpts)
    assert sum(each.slots for each in copies) + unsure == bits_of(ALL_SLOTS), "each slot is chosen once"
    assert not (unsure and is_whole)
    at_cuts = [run.stages[name][excerpt.point.entry] for name, excerpt in excerpts.items()]
    seen["unsure"] += bool(unsure)
    for copy, slot in product(copies, MOVING):
        if copy.slots >> slot & 1:
            period = run.stages[copy.shard][copy.state.entry].periods[slot]  # so it has all keys
            outdated = [*run.begins[slot], NEVER][period + 1]
            assert min(each.ends for each in at_cuts) <= outdated, "it was outdated before the first cut"
            if is_whole:
                assert period >= max(each.periods.get(slot, 0) for each in at_cuts), "another copy is newer"
            if copy.state.entry != excerpts[copy.shard].point.entry:
                seen["released"] += 1
            elif copy.move is not None:
                seen["frozen" if copy.move.source == copy.shard else "imported"] += 1


def test_every_combination_of_cuts_gives_a_true_state_or_is_refused() -> None:
    seen: Counter[str] = Counter()
    for seed in range(scaled(100, in_ci=8)):
        run = Run(seed, 30)
        chance = Random(seed)
        for kind in ("whole", "file", "part"):
            options = [
                [
                    run.excerpt(name, {"whole": 0, "file": cut, "part": chance.randint(0, cut)}[kind], cut)
                    for cut in range(len(run.stages[name]))
                ]
                for name in NAMES
            ]
            for excerpts in product(*options):
                check(run, dict(zip(NAMES, excerpts, strict=True)), seen, is_whole=kind == "whole")
    assert all(seen[each] for each in ("unsure", "released", "frozen", "imported")), seen


def test_states_of_one_moment_can_always_be_restored() -> None:
    """So a backup is repeated only if something happens between its snapshots, or a shard lags far behind."""
    for seed in range(40):
        run = Run(seed, 12)
        if run.stages["a"][-1].sharding.map.last_move <= 1 + len(MOVING):
            cuts = {name: len(run.stages[name]) - 1 for name in NAMES}
            assert not choose({name: run.excerpt(name, cut, cut) for name, cut in cuts.items()}).unsure


def test_undecided_slots_are_unsure_without_the_other_shard() -> None:
    known = ShardMap(b"a", (Shard("a", b"a", ALL_SLOTS), Shard("b", b"b"))).planned([("b", ((5, 5),))])
    frozen = Sharding("a", b"a", known, is_frozen=True)
    namesake = Sharding("b", b"other", known)
    excerpts = {"a": LogExcerpt(frozen, ShardState(1, frozen))}
    assert choose(excerpts).unsure == 1 << 5
    assert choose({**excerpts, "b": LogExcerpt(namesake, ShardState(1, namesake))}).unsure == 1 << 5
