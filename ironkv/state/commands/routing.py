"""Decides which shards must run a request that a client sends to a sharded cluster through the proxy.

The decision depends only on the request, never on which shard currently owns which hash slot. So a request
whose keys could end up on different shards, such as a RENAME across two slots, is rejected even while one
shard owns both slots. Moving a slot can therefore never break an application that worked before.

The proxy routes requests with `classify`, and a shard checks the commands of scripts with
`refusal_in_script`. Before sharding a cluster, an operator can have it report which of its requests would be
rejected (`modules.shards.node.growth_check`). That report uses the same two functions. So any new rule for
rejecting requests in a sharded cluster must be added to them, or the report would miss it.
"""

from enum import Enum
from typing import Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.slot_checks import (
    CROSS_SLOT,
    NON_LOCAL_KEY,
    NOT_IN_TRANSACTION,
    ONE_DATABASE,
    OTHER_SLOT_IN_SCRIPT,
    not_in_cluster_mode,
    several_slots_in_script,
)
from ironkv.state.commands.table import Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.slots import slot_of

NOT_WITH_SHARDS: Final = OwnTrait("not_with_shards")
"""Whether the proxy refuses it in front of shards, although a shard would serve a direct client."""
NEEDS_ALL_SLOTS: Final = OwnTrait("needs_all_slots")
"""Whether it works only on a node that has all keys, so that a shard refuses it for every client."""


class Reach(Enum):
    """The shards that a request needs."""

    ONE_SLOT = "one slot"
    """All its keys are in one slot, whose owner runs it."""
    SPLIT = "split"
    """Each shard runs the command for its own keys, and the replies are merged. Atomic only per shard."""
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
    command: Command,
    args: Args,
    *,
    in_transaction: bool = False,
    bound_slot: int | None = None,
    direct: bool = False,
) -> Placement:
    """Return which shards must run a request, or the error with which it is rejected.

    A malformed request counts as having no keys, and goes to the first shard, which returns its error.

    `in_transaction` says that the request follows MULTI. `bound_slot` is the hash slot of the first key that
    the client has watched or queued for its current transaction, or None. Further WATCHes and queued commands
    must use that slot, but other commands between WATCH and MULTI need not.

    Set `direct` for a Redis Cluster client, which connects to a shard without the proxy. Its requests are
    never split among shards or sent to all of them.
    """
    if (refusal := _refusal_of_shard(command, args)) is not None:
        return _refused(refusal)
    if NOT_WITH_SHARDS in command.own_traits and not direct:
        return _refused(not_in_cluster_mode(command.name))
    needs_all_shards = command.on_every_shard and not direct
    if in_transaction and (needs_all_shards or command.for_all_shards):
        return _refused(NOT_IN_TRANSACTION)
    if needs_all_shards:
        return _ALL_SHARDS
    slots = {*map(slot_of, keys_of(command, args))}
    if not slots:
        return _FIRST_SHARD
    if bound_slot is not None and (in_transaction or command.name == "WATCH"):
        slots.add(bound_slot)
    if len(slots) == 1:
        return Placement(Reach.ONE_SLOT, slots.pop())
    if in_transaction or direct or not command.splits:
        return _refused(CROSS_SLOT)
    _, _, words_per_key = command.keys
    if (len(args) - 1) % words_per_key:  # all shards but one would get a valid request, and run it
        return _refused(command.wrong_arity())
    return _SPLIT


def always_has_one_slot(command: Command) -> bool:
    """Return whether `classify` gives the slot of the only key for each request outside a transaction."""
    traits = command.own_traits
    may_be_refused = NOT_WITH_SHARDS in traits or NEEDS_ALL_SLOTS in traits or command.shard_refusal
    return command.has_one_key and not may_be_refused


def refusal_in_script(
    command: Command, args: Args, declared_slot: int | None, *, direct: bool = False
) -> CommandError | None:
    """Return the error for a command that a script may not call in a sharded cluster, or None.

    A script is sent to the shard that owns `declared_slot`, the hash slot of its KEYS (None if it has no
    KEYS). It may use only keys of that slot. A key of another slot is rejected even if it is on the same
    shard today, because the script would break when that slot moves.

    Set `direct` for a Redis Cluster client that connects without the proxy. Such a client's scripts may call
    commands such as DBSIZE, which see only one shard. If such a script uses a key in another slot of the same
    shard, this function still returns the error. But the caller only records that error as a warning for the
    operator, and lets the script continue, as Redis Cluster would.
    """
    if (refusal := _refusal_of_shard(command, args)) is not None:
        return refusal
    if command.on_every_shard and not direct:
        return CommandError(f"ERR Command '{command.lower_name}' in script would see only one shard")
    slots = {*map(slot_of, keys_of(command, args))}
    if len(slots) > 1:
        return several_slots_in_script(command)
    if slots <= {declared_slot}:
        return None
    return CommandError(NON_LOCAL_KEY if declared_slot is None else OTHER_SLOT_IN_SCRIPT)


def _refusal_of_shard(command: Command, args: Args) -> CommandError | None:
    """Return the error for a request that no shard runs, whoever sends it and whatever its slots are."""
    if command.shard_refusal is not None:
        try:
            return command.shard_refusal(args)
        except CommandError:  # it is malformed, and fails without shards, too
            return None
    if NEEDS_ALL_SLOTS in command.own_traits:
        return not_in_cluster_mode(command.name)
    if command.name == "SELECT" and args[1] != b"0":
        return CommandError(ONE_DATABASE)
    return None


def _refused(error: CommandError) -> Placement:
    return Placement(Reach.REFUSED, refusal=error)
