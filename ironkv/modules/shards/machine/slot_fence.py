"""Slot fence: refuses a write for a slot that the shard does not serve, when the write is applied.

The gate in `modules.shards.node` keeps most such writes out of the log, but not all. A new leader admits writes
before it has applied the entries of its predecessor, and one of those may be a freeze. A write behind the
freeze could miss the last part of the move. It would be acknowledged, and then lost with the source's keys.

The effects of scripts are not checked here. A script is checked while it runs on its draft, which shows the
state just before the script's entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from ironkv.errors import CommandError, ReplyError
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.resp.replies import Reply
from ironkv.state.commands.named_keys import named_keys
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.slot_checks import ONE_DATABASE, refusal_of_slot
from ironkv.state.commands.table import Args, Handler, command_named, logged_handler
from ironkv.state.commands.transactions import EXEC
from ironkv.state.keyspace.keyspace import Database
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
            elif refusal(sharding, write) is not None:
                return False
        elif write:  # an integer selects a database, and a shard has only database 0
            return False
    return True


def fenced(find_handler: Callable[[bytes], Handler | None]) -> Callable[[bytes], Handler]:
    """Wrap `find_handler`, so that each handler first checks the slots of its write.

    This slower way is used only for an entry that has failed `serves_all`.
    """

    def handler(db: Database, write: Args, now_ms: int) -> Reply:
        assert db.keyspace.sharding is not None
        if db.index and write[0] != EFFECTS:
            return CommandError(ONE_DATABASE)
        error = refusal(db.keyspace.sharding, write)
        if error is not None:
            return error
        unfenced = find_handler(write[0]) or logged_handler(write)
        return unfenced(db, write, now_ms)

    return lambda name: handler


def refusal(sharding: Sharding, write: list[Any]) -> ReplyError | None:
    """Return the error for a write or a transaction that must not be applied, or None if it may be."""
    parts = write[2] if write[0] == EXEC else [write]
    if any(type(part) is int and part for part in parts):
        return CommandError(ONE_DATABASE)
    for slot in map(slot_of, named_keys(parts)):
        if not sharding.served[slot]:
            return refusal_of_slot(sharding, slot)
    return None
