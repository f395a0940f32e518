"""Slot checks: the errors of a shard for keys that it does not serve, and for what Redis Cluster lacks."""

from __future__ import annotations

from typing import Final

from ironkv.errors import CommandError, NotAvailable
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import Args, Command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of
from ironkv.state.tables.sharding import Sharding

ONE_DATABASE: Final = "ERR SELECT is not allowed in cluster mode"
SLOT_IS_MOVING: Final = NotAvailable("TRYAGAIN the slot is moving to another shard")


def refusal_of_slot(sharding: Sharding, slot: int) -> NotAvailable:
    """Return the error for a slot that is not served. It depends only on the state, which has no leaders."""
    members = sharding.map.owners[slot].members
    if sharding.undecided[slot] or not members:
        return SLOT_IS_MOVING
    return NotAvailable(f"MOVED {slot} {members[0].host}:{members[0].port}")


def refusal_of_request(sharding: Sharding, command: Command, args: Args) -> NotAvailable | None:
    """Return the error for a request with a key that is not served, or None."""
    for slot in map(slot_of, keys_of(command, args)):
        if not sharding.served[slot]:
            return refusal_of_slot(sharding, slot)
    return None


def refuse_with_shards(db: Database, what: str) -> None:
    """Raise CommandError in a shard, which has only database 0."""
    if db.keyspace.sharding is not None:
        raise CommandError(f"ERR {what} is not allowed in cluster mode")


def refuse_during_move(db: Database) -> None:
    """Raise CommandError if slots move from or to this shard. The move would miss a change of all keys."""
    if db.keyspace.sharding is not None and db.keyspace.sharding.move is not None:
        raise CommandError("TRYAGAIN slots of this shard are moving: wait for the moves, or cancel them")
