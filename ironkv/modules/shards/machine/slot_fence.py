"""The slot fence: a check, when a write is applied, that this shard still serves the write's hash slot.

The leader already checks the slot when a request arrives (`modules.shards.node.gate`). But before the write
is applied, the shard may *freeze* the slot, which means that it stops serving the slot to hand it to another
shard. A write that is applied after the freeze might never be copied to the new owner. It would be
acknowledged, and then be lost when this shard deletes its copy. So the fence rejects that write.

The writes of Lua scripts are not checked here. The leader checks them while it runs the script, against the
exact state that precedes the script's log entry.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.modules.shards.state.sharding import SHARDING, Sharding
from ironkv.resp.replies import Reply
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.slot_checks import ONE_DATABASE
from ironkv.state.commands.table import Args, command_named, logged_handler
from ironkv.state.commands.transactions import refusal_of_write
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.machine.hooks import FindHandler, WriteGuard
from ironkv.state.machine.items import Item
from ironkv.state.slots import slot_of


def serves_all(sharding: Sharding, writes: Iterable[Any]) -> bool:
    """Return whether this shard serves the slots of all writes in a log entry.

    This is the usual case, and the entry is then applied without further checks. One check for the whole
    entry is enough, because an operation that changes the served slots is always last in its entry. `writes`
    has the format of the log: a list of arguments for each command, and an integer to select a database.
    """
    served = sharding.served
    for write in writes:
        if type(write) is list:
            command = command_named(write[0])
            if command is not None and command.has_one_key:
                if not served[slot_of(write[1])]:
                    return False
            elif refusal_of_write(sharding, write) is not None:
                return False
        elif write:  # an integer selects a database, and a shard has only database 0
            return False
    return True


def fenced(find_handler: FindHandler) -> FindHandler:
    """Return a replacement for `find_handler` whose handlers reject writes to slots that are not served.

    This checks each write separately, which is slow. So it is used only if `serves_all` is False for the
    entry.
    """

    def handler(db: Database, write: Args, now_ms: int) -> Reply:
        sharding = SHARDING.of(db.keyspace)
        assert sharding is not None
        if db.index and write[0] != EFFECTS:
            return CommandError(ONE_DATABASE)
        error = refusal_of_write(sharding, write)
        if error is not None:
            return error
        unfenced = find_handler(write[0]) or logged_handler(write)
        return unfenced(db, write, now_ms)

    return lambda name: handler


def restrict(sharding: Sharding, find_handler: FindHandler, items: Sequence[Any]) -> FindHandler:
    """Return the lookup of handlers for an entry. This is `WriteGuard.restrict`."""
    return find_handler if serves_all(sharding, _writes(items)) else fenced(find_handler)


def _writes(items: Sequence[Any]) -> list[Any]:
    """Return the logged form of each item in a batch, or None for an item that is not logged."""
    return [item if type(item) is list or not isinstance(item, Item) else item.write for item in items]


GUARD: Final = WriteGuard(SHARDING, restrict)
