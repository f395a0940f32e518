"""A shard's errors for keys that it does not serve, and for commands that Redis Cluster does not allow.

A request's hash slot is first checked when the request arrives. But the slot may start moving to another
shard before the request runs. So the functions here check again at that later moment: when a logged write is
applied, when a read has waited for earlier writes, or when a script calls a command.
"""

from typing import Final

from ironkv.errors import CommandError, NotAvailable
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.table import Args, Command, ShardRefusal
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of
from ironkv.state.tables.views import SlotOwnership

ONE_DATABASE: Final = "ERR SELECT is not allowed in cluster mode"
CROSS_SLOT: Final = CommandError("CROSSSLOT Keys in request don't hash to the same slot")
NOT_IN_TRANSACTION: Final = CommandError("ERR Command not allowed inside a transaction in cluster mode")
NO_OWNER: Final = NotAvailable("CLUSTERDOWN Hash slot not served")
NON_LOCAL_KEY: Final = "ERR Script attempted to access a non local key in a cluster node"
OTHER_SLOT_IN_SCRIPT: Final = "ERR Script attempted to access keys that do not hash to the same slot"
NO_WAIT_AT_REPLICA: Final = (
    "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is "
    "configured to be writable (which is not the default) writes to replicas are just local and are not "
    "propagated."
)
NO_WAITAOF_AT_REPLICA: Final = (
    "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just "
    "local and are not propagated."
)


def refusal_of_request(sharding: SlotOwnership, command: Command, args: Args) -> NotAvailable | None:
    """Return the error for a request with a key that is not served, or None."""
    for slot in map(slot_of, keys_of(command, args)):
        if not sharding.served[slot]:
            return sharding.refusal(slot)
    return None


def several_slots_in_script(command: Command) -> CommandError:
    """Return the error for one command of a script whose keys are in several slots."""
    return CommandError(
        f"ERR Command '{command.lower_name}' in script attempted to access keys that don't hash to the same "
        "slot"
    )


def not_in_cluster_mode(what: str) -> CommandError:
    """Return the error of Redis Cluster for a command or an option that it lacks."""
    return CommandError(f"ERR {what} is not allowed in cluster mode")


def refuse_with_shards(db: Database, shard_refusal: ShardRefusal, args: Args) -> None:
    """Raise the error of a command's `shard_refusal`, if it has one and this cluster is a shard."""
    if db.keyspace.slot_ownership is not None and (refusal := shard_refusal(args)) is not None:
        raise refusal


def refuse_during_move(db: Database) -> None:
    """Raise CommandError if hash slots are being moved from or to this shard.

    This is for commands such as FLUSHALL, which change keys without naming them. A move copies a changed key
    again only if a command has named that key. So after a FLUSHALL on the source shard, the keys that were
    already copied would survive on the target. A FLUSHALL on the target shard would delete the keys that have
    already arrived, and they would not be sent again.
    """
    if db.keyspace.slot_ownership is not None and db.keyspace.slot_ownership.is_moving:
        raise CommandError("TRYAGAIN slots of this shard are moving: wait for the moves, or cancel them")
