"""Slot fence: refuses a write for a slot that the shard does not serve, when the write is applied.

The gate in `modules.shards.node` keeps such writes out of the log. But the gate judges a write when it
arrives, and only the write's place in the log is exact. A write that followed the freeze of its slot could
miss the last part of the move. It would be acknowledged, and then lost with the source's keys.

The effects of scripts are not checked here. A script is checked while it runs on its draft, which shows the
state just before the script's entry.
"""

from __future__ import annotations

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
    """Return whether all writes of an entry may be applied. `writes` are in the form of the log.

    This is the usual case, and the entry is then applied with the ordinary handlers. One check at the start
    of the entry is enough, because whatever changes the served slots is the last item of its entry.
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
    """Wrap `find_handler`, so that each handler first checks the slots of its write.

    This slower way is used only for an entry that has failed `serves_all`.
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
    """Return the items as the followers find them in the entry, but with None for one that is not there."""
    return [item if type(item) is list or not isinstance(item, Item) else item.write for item in items]


GUARD: Final = WriteGuard(SHARDING, restrict)
