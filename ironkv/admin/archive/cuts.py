"""Cuts: which shard's copy of each slot a restore takes, when each shard is cut at its own point.

Between two cuts a slot may have moved. Then both shards have its keys, or the source has released it while
the target's cut precedes the import. A restore takes the newest complete copy. If a shard has released the
slot, that may be the copy which it had just before. A frozen slot takes no write, so this copy is the one
that the target was to receive.

The chosen copy is the slot's true state at some moment between the first and the last cut. If the known
states cannot prove that, the slot is *unsure*. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from ironkv.state.tables.shard_map import ALL_SLOTS, Move, ShardMap, bits_of
from ironkv.state.tables.sharding import Sharding


class State(NamedTuple):
    """Place of a shard in its cluster after an entry of its log."""

    entry: int
    sharding: Sharding


@dataclass(slots=True)
class Excerpt:
    """What is known of one shard's log, without a gap from `earliest` to `cut`."""

    earliest: Sharding
    cut: State
    releases: list[tuple[State, int]] = field(default_factory=list)
    """Last state before each loss of slots, with these slots."""

    def extend(self, entry: int, sharding: Sharding) -> None:
        """Move the cut to the next entry."""
        before = self.cut.sharding
        if sharding.map is not before.map and (lost := before.owned_bits & ~sharding.owned_bits):
            self.releases.append((self.cut, lost))
        self.cut = State(entry, sharding)

    def prepend(self, earlier: Excerpt) -> None:
        """Add an excerpt that ends where this one begins."""
        self.earliest = earlier.earliest
        self.releases = earlier.releases + self.releases


class Copy(NamedTuple):
    """All keys of some slots, as a shard had them in a state."""

    state: State
    slots: int
    move: Move | None = None
    """Move for which the slots are frozen or imported; None if they are served."""

    @property
    def shard(self) -> str:
        return self.state.sharding.name


class Choice(NamedTuple):
    """Copies that share no slot, and the remaining slots."""

    copies: list[Copy]
    unsure: int


def choose(excerpts: Mapping[str, Excerpt]) -> Choice:
    """Return the newest copy of each slot. The excerpts are of one cluster, by the names of the shards."""
    copies = [copy for excerpt in excerpts.values() for copy in _copies(excerpt)]
    imported = [each.move for each in copies if each.move is not None and each.move.target == each.shard]
    chosen: list[Copy] = []
    left = bits_of(ALL_SLOTS)
    unsure = 0
    # Versions order the copies, because a slot has one owner in each. Only within a move they do not.
    for copy in sorted(copies, key=lambda each: rank(each.state.sharding.map, excerpts), reverse=True):
        slots = copy.slots & left
        for move in imported:
            if move.source == copy.shard and move in copy.state.sharding.map.moves:
                slots &= ~bits_of(move.slots)
        left &= ~slots
        if slots and _is_newest(copy, excerpts):
            chosen.append(copy._replace(slots=slots))
        else:
            unsure |= slots
    return Choice(chosen, unsure | left)


def rank(known: ShardMap, excerpts: Mapping[str, Excerpt]) -> tuple[bool, int]:
    """Return a key by which newer maps sort later.

    If the first shard was set back, it has counted some versions twice. No shard has followed it from a map
    that it had lost, so such a map is the newer one, whatever the versions say.
    """
    cuts = (each.cut.sharding for each in excerpts.values())
    first = next((each for each in cuts if each.is_first), None)
    is_lost = first is not None and first.has_had(known.version, known.digest) is False
    return is_lost, known.version


def _copies(excerpt: Excerpt) -> Iterator[Copy]:
    for state, slots in excerpt.releases:
        yield Copy(state, slots, state.sharding.move)
    sharding = excerpt.cut.sharding
    undecided = bits_of(sharding.move.slots) if sharding.move is not None and sharding.is_undecided else 0
    yield Copy(excerpt.cut, sharding.owned_bits & ~undecided)
    if undecided:
        yield Copy(excerpt.cut, undecided, sharding.move)


def _is_newest(copy: Copy, excerpts: Mapping[str, Excerpt]) -> bool:
    """Return False if the other shard of a move may have served the slots before its excerpt begins."""
    move = copy.move
    known = copy.state.sharding.map
    if move is None:
        return True
    partner = known.by_name[move.target if move.source == copy.shard else move.source]
    excerpt = excerpts.get(partner.name)
    if excerpt is None or excerpt.earliest.token != partner.token:
        return False
    theirs = excerpt.earliest.map
    if move.id > theirs.last_move or move in theirs.moves:
        return True
    # The move has ended. If no later one has, the map tells how. Else the slots may have gone and come back.
    later = theirs.last_move - known.last_move
    is_last_ended = later == sum(each.id > known.last_move for each in theirs.moves)
    holder = theirs.by_name.get(copy.shard)
    return is_last_ended and holder is not None and not copy.slots & ~bits_of(holder.slots)
