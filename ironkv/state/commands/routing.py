"""Routing: says where a request of a client without cluster support runs, once its cluster has shards.

The result depends only on the request, and never on the map. So a request that cannot work with its slots on
different shards is refused even while one shard has them all, and no later move breaks an application.

The proxy routes by `classify`. A cluster that is about to get shards uses it to find the requests that would
then be refused. What a command refuses by itself on a shard is not covered: the options of SORT and COPY, and
the keys that a script uses without declaring them.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.slot_checks import CROSS_SLOT, NOT_IN_TRANSACTION, ONE_DATABASE
from ironkv.state.commands.table import Args, Command
from ironkv.state.slots import slot_of


class Reach(Enum):
    """The shards that a request needs."""

    ONE_SLOT = "one slot"
    """All its keys are in one slot, whose owner runs it."""
    SPLIT = "split"
    """Each shard runs a part with its own keys, and the replies are merged. It is atomic only per shard."""
    ALL_SHARDS = "all shards"
    """It names no key, and concerns every shard."""
    FIRST_SHARD = "first shard"
    """It names no key, and one shard can answer it. Within a transaction, that is the transaction's shard."""
    REFUSED = "refused"


class Placement(NamedTuple):
    """Result of `classify`."""

    reach: Reach
    slot: int | None = None
    """The slot of the keys, with `Reach.ONE_SLOT`."""
    refusal: CommandError | None = None
    """The reply, with `Reach.REFUSED`."""


_SPLIT: Final = Placement(Reach.SPLIT)
_ALL_SHARDS: Final = Placement(Reach.ALL_SHARDS)
_FIRST_SHARD: Final = Placement(Reach.FIRST_SHARD)


def classify(
    command: Command, args: Args, *, in_transaction: bool = False, bound_slot: int | None = None
) -> Placement:
    """Return where a request runs. A malformed request has no keys, so the first shard gives its error.

    `in_transaction` says that the request follows MULTI. `bound_slot` is the slot of the first key that the
    client has watched or queued since its last transaction ended, or None. It binds only WATCH and the queued
    commands: a client may read other slots between WATCH and MULTI.
    """
    if command.not_with_shards or command.uses_index:
        return _refused(CommandError(f"ERR {command.name} is not allowed in cluster mode"))
    if command.name == "SELECT" and args[1] != b"0":
        return _refused(CommandError(ONE_DATABASE))
    if in_transaction and (command.on_every_shard or command.for_all_shards):
        return _refused(NOT_IN_TRANSACTION)
    if command.on_every_shard:
        return _ALL_SHARDS
    slots = {*map(slot_of, keys_of(command, args))}
    if not slots:
        return _FIRST_SHARD
    if bound_slot is not None and (in_transaction or command.name == "WATCH"):
        slots.add(bound_slot)
    if len(slots) == 1:
        return Placement(Reach.ONE_SLOT, slots.pop())
    if command.splits and not in_transaction:
        return _SPLIT
    return _refused(CROSS_SLOT)


def _refused(error: CommandError) -> Placement:
    return Placement(Reach.REFUSED, refusal=error)
