"""Routing table: the shard that owns each hash slot, and the slots that are moving to another shard."""

from dataclasses import dataclass

from ironkv.modules.shards.state.shard_map import Move
from ironkv.proxy.cluster.shard import ProxyShard
from ironkv.proxy.requests import command_of
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import Args
from ironkv.state.slots import slot_of


@dataclass(frozen=True, slots=True)
class RoutingTable:
    """One version of the map. A cluster without shards has one shard, which owns all slots."""

    label: bytes
    """`ShardMap.label` as the nodes compute it; empty if the cluster has no shards."""
    shards: list[ProxyShard]
    """All shards, beginning with the first."""
    owners: list[ProxyShard]
    """Owner of each slot."""
    moves: tuple[Move, ...] = ()

    def any_available(self) -> ProxyShard:
        """Return the first shard that has a leader, for requests that any shard can answer."""
        for shard in self.shards:
            if shard.tracker.leader is not None:
                return shard
        return self.shards[0]

    def owners_of(self, args: Args) -> set[ProxyShard]:
        """Return the shards that own the keys of a request. The set is empty for a request without keys."""
        command = command_of(args)
        if command is None:
            return set()
        return {self.owners[slot_of(key)] for key in keys_of(command, args)}

    def move_of(self, args: Args, bound_slot: int | None = None) -> Move | None:
        """Return a move that has the slot of one of a request's keys, or else `bound_slot`; or None."""
        for move in self.moves:
            if is_part_of(move, args) or (bound_slot is not None and has_slot(move, bound_slot)):
                return move
        return None


def is_part_of(move: Move, args: Args) -> bool:
    """Return whether a move has the slot of one of a request's keys."""
    command = command_of(args)
    return command is not None and any(has_slot(move, slot_of(key)) for key in keys_of(command, args))


def has_slot(move: Move, slot: int) -> bool:
    return any(first <= slot <= last for first, last in move.slots)
