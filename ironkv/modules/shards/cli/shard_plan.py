"""Computes which hash slots `ironkv shards` must move, to rebalance a cluster or to empty a shard.

A set of slots is an integer in which bit n stands for slot n.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ironkv.admin.client.shard_status import ShardingStatus
from ironkv.state.slot_ranges import bits_of, ranges_of, slots_in
from ironkv.state.slots import SLOTS

type Owners = Mapping[str, int]
"""Slots of each shard by its name, in the order of the map."""


class PlannedTransfer(NamedTuple):
    """Slots that go from one shard to another. The cluster divides them into moves."""

    source: str
    target: str
    slots: int


def owners(status: ShardingStatus) -> Owners:
    return {shard.name: bits_of(shard.slots) for shard in status.shards}


def under_way(status: ShardingStatus) -> list[PlannedTransfer]:
    """Return the moves of a status, with one transfer for each source and target."""
    pairs: dict[tuple[str, str], int] = {}
    for move in status.moves:
        pairs[move.source, move.target] = pairs.get((move.source, move.target), 0) | bits_of(move.slots)
    return [PlannedTransfer(*pair, slots) for pair, slots in pairs.items()]


def after(before: Owners, transfers: Sequence[PlannedTransfer]) -> Owners:
    """Return the owners once these transfers have completed."""
    result = dict(before)
    for source, target, slots in transfers:
        result[source] &= ~slots
        result[target] |= slots
    return result


def even(before: Owners, pinned: int = 0) -> list[PlannedTransfer]:
    """Return the transfers that balance the shards, moving as few slots as possible.

    Afterwards, the shards' slot counts differ by at most one. `before` has the slots of each shard. The slots
    in `pinned` are never moved.
    """
    share, rest = divmod(SLOTS, len(before))
    largest_first = sorted(before, key=lambda name: -before[name].bit_count())
    sizes = {name: share + (rank < rest) for rank, name in enumerate(largest_first)}
    movable = {name: own & ~pinned for name, own in before.items()}
    return _to_sizes(movable, {name: sizes[name] - (before[name] & pinned).bit_count() for name in before})


def emptied(before: Owners, name: str) -> list[PlannedTransfer]:
    """Return the transfers that give all slots of one shard to the smallest of the others."""
    sizes = {each: slots.bit_count() for each, slots in before.items() if each != name}
    for _ in range(before[name].bit_count()):
        sizes[min(sizes, key=sizes.__getitem__)] += 1
    return _to_sizes(before, {**sizes, name: 0})


def moved(before: Owners, slots: int, target: str) -> list[PlannedTransfer]:
    """Return the transfers that bring these slots to one shard."""
    return [
        PlannedTransfer(name, target, own & slots)
        for name, own in before.items()
        if name != target and own & slots
    ]


def _to_sizes(before: Owners, sizes: Mapping[str, int]) -> list[PlannedTransfer]:
    """Return the transfers that give each shard the number of slots in `sizes`.

    A shard with too many slots gives away its highest ones, so that its slots stay in few ranges.
    """
    lacking = {name: sizes[name] - own.bit_count() for name, own in before.items()}
    transfers = []
    for source, own in before.items():
        spare = slots_in(ranges_of(own))[max(sizes[source], 0) :]
        for target in before:
            if spare and lacking[target] > 0:
                given = spare[: lacking[target]]
                spare = spare[lacking[target] :]
                lacking[target] -= len(given)
                transfers.append(PlannedTransfer(source, target, own & bits_of([(given[0], given[-1])])))
    return transfers
