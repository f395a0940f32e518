"""The slot map: the shards of a cluster, their nodes, their hash slots, and the planned slot moves.

A *move* transfers a set of slots, with their keys, from a source shard to a target shard. Only the Raft log
of the *first shard*, with which the cluster began, changes the map. The other shards store copies of the map
as they receive them. A `ShardMap` is immutable: each change returns a new map with a higher version.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ironkv.errors import CommandError
from ironkv.message_pack import pack_fast
from ironkv.state.slot_ranges import (
    Ranges,
    bits_of,
    ranges_of,
    slots_in,
)
from ironkv.state.slots import SLOTS

MOVE_SLOTS: Final = 512
"""Maximum slots of one move. Changing it needs a new feature level.

A new leader of the source copies the running move from the beginning, so this bounds the work that is lost.
"""
SHARDS_MAX: Final = 1_000
MAP_DIGEST_BYTES: Final = 8


def fingerprint(token: bytes) -> bytes:
    """Return a short hash of a shard's token. Proxies get only the hash, because they do not log in."""
    return blake2b(token, digest_size=8).hexdigest().encode()


def _divided(bits: int) -> Iterator[Ranges]:
    """Yield a set of slots in ascending portions of at most `MOVE_SLOTS`."""
    if not bits:
        return
    slots = slots_in(ranges_of(bits))
    for start in range(0, len(slots), MOVE_SLOTS):
        portion = slots[start : start + MOVE_SLOTS]
        yield ranges_of(bits & bits_of([(portion[0], portion[-1])]))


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
    """The `cluster.name` of its nodes."""
    token: bytes
    """Random bytes that the shard keeps in its own log.

    If the shard loses all its disks, the empty cluster that takes its name lacks the token, and cannot pass
    for it.
    """
    slots: Ranges = ()
    members: tuple[ShardMember, ...] = ()


class Move(Struct, frozen=True, array_like=True):
    """A set of slots that changes its owner in one step. No id is ever used twice."""

    id: int
    source: str
    target: str
    slots: Ranges


class ShardMap(Struct, frozen=True, array_like=True, dict=True):
    """Map of a sharded cluster. Each slot has one owner, and is part of one move at most."""

    id: bytes
    """Identity of the sharded cluster: the token of the first shard."""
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
    def label(self) -> bytes:
        """Name of this version between nodes and proxies: `<fingerprint of the id>:<version>`."""
        return b"%b:%d" % (fingerprint(self.id), self.version)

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
        """The move that each shard is running now, by the name of the shard. Idle shards are left out.

        A shard takes part in only one move at a time, so the other moves wait in `moves`. A move starts when
        no earlier move in that list involves its source or its target. New moves are always appended, so they
        never interrupt a running move.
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
        """Return the next version of the map, for a shard that is about to be restored from a backup.

        Only the version number changes. The restored nodes record that number (`ShardHistory.place`). The
        shard's old nodes have a lower number or none, which shows that they have been replaced. Raises
        CommandError if no shard has this `name` and `token` (its random identity), if the shard is the first
        shard, or if the shard is part of a move.
        """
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
        """Return the map with new moves appended. `wanted` has pairs of a target shard's name and slots.

        Slots that the target already owns are skipped. The other slots are grouped by their current owner,
        and split into moves of at most `MOVE_SLOTS` slots. Raises CommandError if a target is unknown, or if
        a slot is already part of a move.
        """
        moves = list(self.moves)
        moving = bits_of(each for move in self.moves for each in move.slots)
        move_id = self.last_move
        for target, ranges in wanted:
            missing = bits_of(ranges) & ~bits_of(self.shard(target).slots)
            if busy := bits_of(ranges) & moving:
                raise CommandError(f"ERR slot {ranges_of(busy)[0][0]} is moving already")
            moving |= missing
            for source in self.shards:
                for slots in _divided(missing & bits_of(source.slots)):
                    move_id += 1
                    moves.append(Move(move_id, source.name, target, slots))
        if move_id == self.last_move:
            return self
        return self._next(self.shards, moves)

    def cancelled(self, ids: Sequence[int]) -> ShardMap:
        """Return the map without the moves that have these ids. An empty `ids` cancels all moves."""
        moves = [move for move in self.moves if ids and move.id not in ids]
        return self._next(self.shards, moves) if len(moves) < len(self.moves) else self

    def restarted(self, move_id: int) -> ShardMap:
        """Return the map in which a move has a new id, so that the move starts over.

        To the source and the target, this looks as if the move was cancelled and a new one was planned. So a
        source that had stopped serving the slots serves them again, and copies them from the beginning.
        """
        if all(move.id != move_id for move in self.moves):
            return self
        moves = (replace(move, id=self.last_move + 1) if move.id == move_id else move for move in self.moves)
        return self._next(self.shards, moves)

    def finished(self, move_id: int) -> ShardMap:
        """Return the map in which a move is complete, and its target owns the slots.

        This is the only way in which a slot ever changes its owner.
        """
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
