"""Decides from which shard a restore of a sharded cluster takes the keys of each hash slot.

Each shard is restored to a point in its own log, and these points are not at exactly the same moment. If a
slot has moved in between, both shards may have its keys. Or neither has them: at its point, the source has
already *released* the slot, which means given it up, while the target has not imported the slot yet.

So a restore takes the newest complete *copy* of each slot. If neither shard has the slot, that is the
source's copy from just before the release. The slot was *frozen* by then and accepted no writes, so this copy
is exactly what the target was to receive.

The chosen copy is the slot's true content at some moment between the earliest and the latest of the points.
If the available logs cannot prove that, the slot is *unsure*, and the restore is refused.

The *map* is the versioned assignment of slots to shards. All maps are issued by one shard, the *first shard*.
The restore reads each shard's log from a snapshot up to the shard's point. An *excerpt* is a summary of how
the shard's slots changed in that range. This module does no I/O.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from ironkv.modules.shards.state.shard_map import Move, ShardMap
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.state.slot_ranges import ALL_SLOTS, bits_of


class ShardState(NamedTuple):
    """A shard's sharding state, which includes its map and its slots, as of one entry of its log."""

    entry: int
    sharding: Sharding


@dataclass(slots=True)
class LogExcerpt:
    """How a shard's slots changed in a part of its log, from the state `earliest` to the restore `point`."""

    earliest: Sharding
    point: ShardState
    releases: list[tuple[ShardState, int]] = field(default_factory=list)
    """Each release of slots: the shard's last state before it, and the released slots as a bit set."""

    def extend(self, entry: int, sharding: Sharding) -> None:
        """Move the restore point to the next entry."""
        before = self.point.sharding
        if sharding.map is not before.map and (lost := before.owned_bits & ~sharding.owned_bits):
            self.releases.append((self.point, lost))
        self.point = ShardState(entry, sharding)

    def prepend(self, earlier: LogExcerpt) -> None:
        """Add an excerpt that ends where this one begins."""
        self.earliest = earlier.earliest
        self.releases = earlier.releases + self.releases


class SlotCopy(NamedTuple):
    """All keys of some slots, as a shard had them in a state."""

    state: ShardState
    slots: int
    move: Move | None = None
    """Move for which the slots are frozen or imported; None if they are served."""

    @property
    def shard(self) -> str:
        return self.state.sharding.name


class ChosenCopies(NamedTuple):
    """Copies that share no slot, and the remaining slots."""

    copies: list[SlotCopy]
    unsure: int


def choose(excerpts: Mapping[str, LogExcerpt]) -> ChosenCopies:
    """Choose the newest copy of each slot. `excerpts` has the shards of one cluster, by name."""
    copies = [copy for excerpt in excerpts.values() for copy in _copies(excerpt)]
    imported = [each.move for each in copies if each.move is not None and each.move.target == each.shard]
    chosen: list[SlotCopy] = []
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
    return ChosenCopies(chosen, unsure | left)


def rank(known: ShardMap, excerpts: Mapping[str, LogExcerpt]) -> tuple[bool, int]:
    """Return a sort key for the map `known`, by which newer maps sort later.

    Maps normally sort by version. But suppose that the first shard had issued version 9, was restored to
    version 7, and has then issued a different version 8. Another shard that still has the old version 9 will
    never accept a map from the restored first shard, whatever its version. So the old map must count as the
    newer one. In general, a map that the first shard has no record of issuing sorts after all others.
    """
    states = (each.point.sharding for each in excerpts.values())
    first = next((each for each in states if each.is_first), None)
    is_lost = first is not None and first.has_had(known.version, known.digest) is False
    return is_lost, known.version


def _copies(excerpt: LogExcerpt) -> Iterator[SlotCopy]:
    for state, slots in excerpt.releases:
        yield SlotCopy(state, slots, state.sharding.move)
    sharding = excerpt.point.sharding
    undecided = bits_of(sharding.move.slots) if sharding.move is not None and sharding.is_undecided else 0
    yield SlotCopy(excerpt.point, sharding.owned_bits & ~undecided)
    if undecided:
        yield SlotCopy(excerpt.point, undecided, sharding.move)


def _is_newest(copy: SlotCopy, excerpts: Mapping[str, LogExcerpt]) -> bool:
    """Return whether `copy` is certain to have all writes to its slots.

    Only a copy of slots that were moving is in doubt. Suppose that shard A has frozen the slots for a move to
    B, and that B's excerpt begins after that move has ended. B may then have accepted writes to the slots and
    passed the slots on, without its excerpt showing it. The result is False unless B's map rules that out.
    """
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
    # The move has finished or was cancelled. The map shows which, unless a later move is over as well: the
    # slots may then have moved away and back.
    later = theirs.last_move - known.last_move
    is_last_ended = later == sum(each.id > known.last_move for each in theirs.moves)
    source_shard = theirs.by_name.get(copy.shard)
    return is_last_ended and source_shard is not None and not copy.slots & ~bits_of(source_shard.slots)
