"""Shard map: the shards of a cluster, their slots and members, and the moves under way.

The log of the first shard decides about the map. The other shards record the versions that they learn. A map
never changes: each change returns a new one with a higher version.

A set of slots is stored as ranges. For calculations it is an integer in which bit n stands for slot n.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from functools import cached_property, lru_cache
from hashlib import blake2b
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct
from msgspec.structs import replace

from ironkv.errors import CommandError
from ironkv.message_pack import pack_fast
from ironkv.state.slots import SLOTS

Slot: TypeAlias = Annotated[int, Meta(ge=0, lt=SLOTS)]
Ranges: TypeAlias = tuple[tuple[Slot, Slot], ...]
"""(First slot, last slot) of each range, in ascending order."""

ALL_SLOTS: Final[Ranges] = ((0, SLOTS - 1),)
MOVE_SLOTS: Final = 512
"""Maximum slots of one move. A new leader of its source copies them again. Changing it needs a level."""
SHARDS_MAX: Final = 1_000
MAP_DIGEST_BYTES: Final = 8

_RANGE: Final = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_DIGIT_TO_BYTE: Final = bytes.maketrans(b"01", b"\0\1")


def bits_of(ranges: Iterable[tuple[int, int]]) -> int:
    """Return the integer for these ranges."""
    bits = 0
    for first, last in ranges:
        bits |= (2 << last) - (1 << first) if first <= last else 0
    return bits


@lru_cache(maxsize=8)  # each part of a move makes a new state with the same tables
def table_of(bits: int) -> bytes:
    """Return a byte for each slot: 1 if it is in the set, else 0."""
    return f"{bits:0{SLOTS}b}".encode()[::-1].translate(_DIGIT_TO_BYTE)


def ranges_of(bits: int) -> Ranges:
    """Return the fewest ranges that cover a set of slots."""
    table = table_of(bits) + b"\0"
    ranges = []
    end = 0
    while (first := table.find(1, end)) >= 0:
        end = table.find(0, first)
        ranges.append((first, end - 1))
    return tuple(ranges)


def slots_in(ranges: Ranges) -> list[int]:
    """Return the slots of these ranges in order."""
    return [slot for first, last in ranges for slot in range(first, last + 1)]


def parse_ranges(text: str) -> Ranges:
    """Parse slots such as `0-99,200`. Raises CommandError."""
    ranges = []
    for part in text.split(","):
        found = _RANGE.fullmatch(part)
        first, last = (int(found[1]), int(found[2] or found[1])) if found else (1, 0)
        if not first <= last < SLOTS:
            raise CommandError(f"ERR slots must be numbers from 0 to {SLOTS - 1}, such as 0-99,200")
        ranges.append((first, last))
    return ranges_of(bits_of(ranges))


def format_ranges(ranges: Ranges, separator: str = ",") -> str:
    """Return ranges in the form that `parse_ranges` reads."""
    return separator.join(f"{first}-{last}" if first < last else f"{first}" for first, last in ranges)


def format_slots(bits: int) -> str:
    """Return a set of slots in the form that `parse_ranges` reads."""
    return format_ranges(ranges_of(bits))


class ShardMember(Struct, frozen=True, array_like=True):
    """Node of a shard, with its addresses for clients and for other nodes."""

    id: str
    host: str
    port: int
    cluster_host: str
    cluster_port: int


class Shard(Struct, frozen=True, array_like=True):
    """One Raft group, and the slots that it owns."""

    name: str
    """Its `cluster.name`."""
    token: bytes
    """Random bytes from its own log. An empty cluster that takes its name does not pass for it."""
    slots: Ranges = ()
    members: tuple[ShardMember, ...] = ()


class Move(Struct, frozen=True, array_like=True):
    """Slots that are to change their owner together. No id is used twice."""

    id: int
    source: str
    target: str
    slots: Ranges


class ShardMap(Struct, frozen=True, array_like=True, dict=True):
    """Map of a sharded cluster. Each slot has one owner, and is part of one move at most."""

    id: bytes
    """Token of the first shard."""
    shards: tuple[Shard, ...]
    """Shards in the order in which they were added."""
    moves: tuple[Move, ...] = ()
    version: int = 1
    last_move: int = 0
    """Highest id that a move has had."""

    @cached_property
    def digest(self) -> bytes:
        """Digest of the whole map. Shards compare it, so all versions of IronKV must encode it the same."""
        return blake2b(pack_fast(self), digest_size=MAP_DIGEST_BYTES).digest()

    @cached_property
    def by_name(self) -> dict[str, Shard]:
        return {shard.name: shard for shard in self.shards}

    @cached_property
    def owners(self) -> list[Shard]:
        """Owner of each slot."""
        owners = [self.shards[0]] * SLOTS
        for shard in self.shards:
            for first, last in shard.slots:
                owners[first : last + 1] = [shard] * (last + 1 - first)
        return owners

    @cached_property
    def running(self) -> dict[str, Move]:
        """Move in which each shard takes part now, by the name of the shard.

        A move runs once no earlier one names its source or its target. So it keeps running until it ends.
        """
        running: dict[str, Move] = {}
        named: set[str] = set()
        for move in self.moves:
            if move.source not in named and move.target not in named:
                running[move.source] = running[move.target] = move
            named |= {move.source, move.target}
        return running

    def shard(self, name: str) -> Shard:
        """Return a shard. Raises CommandError."""
        if name not in self.by_name:
            raise CommandError(f"ERR there is no shard named {name}")
        return self.by_name[name]

    # -- changes, which only the log of the first shard makes

    def _next(self, shards: Iterable[Shard], moves: Iterable[Move]) -> ShardMap:
        moves = tuple(moves)
        last_move = max([self.last_move, *(move.id for move in moves)])
        return ShardMap(self.id, tuple(shards), moves, self.version + 1, last_move)

    def added(self, name: str, token: bytes) -> ShardMap:
        """Return the map with a further shard, which has no slots. Raises CommandError."""
        if name in self.by_name:
            if self.by_name[name].token != token:
                raise CommandError(f"ERR another shard is named {name}: choose a different cluster.name")
            return self
        if len(self.shards) >= SHARDS_MAX:
            raise CommandError(f"ERR a cluster has at most {SHARDS_MAX} shards")
        return self._next((*self.shards, Shard(name, token)), self.moves)

    def removed(self, name: str) -> ShardMap:
        """Return the map without a shard that has no slots. Raises CommandError."""
        shard = self.shard(name)
        if shard is self.shards[0]:
            raise CommandError(f"ERR {name} is the first shard, which holds the map and cannot be removed")
        if shard.slots:
            raise CommandError(f"ERR {name} still owns slots: move them to other shards first")
        if any(move.target == name for move in self.moves):
            raise CommandError(f"ERR slots are moving to {name}: cancel these moves first")
        return self._next((each for each in self.shards if each is not shard), self.moves)

    def rejoined(self, name: str, token: bytes) -> ShardMap:
        """Return the version with which a shard begins a new history. Raises CommandError."""
        if self.shard(name).token != token:
            raise CommandError(f"ERR another shard is named {name}")
        if token == self.id:
            raise CommandError(f"ERR {name} is the first shard, whose map must never go back")
        if any(name in (move.source, move.target) for move in self.moves):
            raise CommandError(f"ERR moves from or to {name} are under way: cancel them first")
        return self._next(self.shards, self.moves)

    def with_members(self, name: str, members: tuple[ShardMember, ...]) -> ShardMap:
        """Return the map with other members for a shard."""
        if name not in self.by_name or self.by_name[name].members == members:
            return self
        shards = (replace(each, members=members) if each.name == name else each for each in self.shards)
        return self._next(shards, self.moves)

    def planned(self, wanted: Sequence[tuple[str, Ranges]]) -> ShardMap:
        """Return the map with moves that bring these slots to these shards. Raises CommandError."""
        moves = list(self.moves)
        moving = bits_of(each for move in self.moves for each in move.slots)
        number = self.last_move
        for name, ranges in wanted:
            bits = bits_of(ranges) & ~bits_of(self.shard(name).slots)
            if busy := bits_of(ranges) & moving:
                raise CommandError(f"ERR slot {ranges_of(busy)[0][0]} is moving already")
            moving |= bits
            for source in self.shards:
                slots = slots_in(ranges_of(own)) if (own := bits & bits_of(source.slots)) else []
                for start in range(0, len(slots), MOVE_SLOTS):
                    some = slots[start : start + MOVE_SLOTS]
                    number += 1
                    moves.append(
                        Move(number, source.name, name, ranges_of(own & bits_of([(some[0], some[-1])])))
                    )
        return self._next(self.shards, moves) if number > self.last_move else self

    def cancelled(self, ids: Sequence[int]) -> ShardMap:
        """Return the map without these moves, or without any if `ids` is empty."""
        moves = [move for move in self.moves if ids and move.id not in ids]
        return self._next(self.shards, moves) if len(moves) < len(self.moves) else self

    def restarted(self, move_id: int) -> ShardMap:
        """Return the map in which a move has a new id. Both shards take it for cancelled, and begin again."""
        if all(move.id != move_id for move in self.moves):
            return self
        moves = (replace(move, id=self.last_move + 1) if move.id == move_id else move for move in self.moves)
        return self._next(self.shards, moves)

    def finished(self, move_id: int) -> ShardMap:
        """Return the map in which the target of a move owns its slots. Nothing else changes an owner."""
        move = next((each for each in self.moves if each.id == move_id), None)
        if move is None:  # it was cancelled, or has finished already
            return self
        source = self.by_name[move.source]
        target = self.by_name[move.target]
        bits = bits_of(move.slots)
        changed = {
            source.name: replace(source, slots=ranges_of(bits_of(source.slots) & ~bits)),
            target.name: replace(target, slots=ranges_of(bits_of(target.slots) | bits)),
        }
        shards = (changed.get(each.name, each) for each in self.shards)
        return self._next(shards, (each for each in self.moves if each is not move))
