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

from ironkv.keyspace.shard_map import ALL_SLOTS, Move, bits_of
from ironkv.keyspace.sharding import Sharding


class State(NamedTuple):
    """Place of a shard in its cluster after an entry of its log."""

    entry: int
    sharding: Sharding


@dataclass(slots=True)
class History:
    """What is known of one shard, without a gap from `earliest` to `cut`."""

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

    def prepend(self, earlier: History) -> None:
        """Add a history that ends where this one begins."""
        self.earliest, self.releases = earlier.earliest, earlier.releases + self.releases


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


def choose(histories: Mapping[str, History]) -> Choice:
    """Return the newest copy of each slot. The histories are of one cluster, by the names of the shards."""
    copies = [copy for history in histories.values() for copy in _copies(history)]
    imported = [each.move for each in copies if each.move is not None and each.move.target == each.shard]
    chosen: list[Copy] = []
    left, unsure = bits_of(ALL_SLOTS), 0
    # Versions order the copies, because a slot has one owner in each. Only within a move they do not.
    for copy in sorted(copies, key=lambda each: each.state.sharding.map.version, reverse=True):
        slots = copy.slots & left
        for move in imported:
            if move.source == copy.shard and move in copy.state.sharding.map.moves:
                slots &= ~bits_of(move.slots)
        left &= ~slots
        if slots and _is_newest(copy, histories):
            chosen.append(copy._replace(slots=slots))
        else:
            unsure |= slots
    return Choice(chosen, unsure | left)


def _copies(history: History) -> Iterator[Copy]:
    for state, slots in history.releases:
        yield Copy(state, slots, state.sharding.move)
    sharding = history.cut.sharding
    undecided = bits_of(sharding.move.slots) if sharding.move is not None and sharding.is_undecided else 0
    yield Copy(history.cut, sharding.owned_bits & ~undecided)
    if undecided:
        yield Copy(history.cut, undecided, sharding.move)


def _is_newest(copy: Copy, histories: Mapping[str, History]) -> bool:
    """Return False if the other shard of a move may have served the slots before its history begins."""
    move, known = copy.move, copy.state.sharding.map
    if move is None:
        return True
    partner = known.by_name[move.target if move.source == copy.shard else move.source]
    history = histories.get(partner.name)
    if history is None or history.earliest.token != partner.token:
        return False
    theirs = history.earliest.map
    if move.id > theirs.last_move or move in theirs.moves:
        return True
    # The move has ended. If no later one has, the map tells how. Else the slots may have gone and come back.
    later = theirs.last_move - known.last_move
    is_last_ended = later == sum(each.id > known.last_move for each in theirs.moves)
    holder = theirs.by_name.get(copy.shard)
    return is_last_ended and holder is not None and not copy.slots & ~bits_of(holder.slots)
