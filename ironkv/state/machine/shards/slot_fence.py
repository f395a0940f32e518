"""Fence: a write for a slot that the shard does not serve is refused when its entry is applied.

The gate of `features.shards` keeps most such writes out of the log. But a new leader admits writes before it
has applied all earlier entries, so only this check is exact. Effects need none: a script is checked on its
draft, which shows the state in front of its entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from ironkv.errors import CommandError, ReplyError
from ironkv.resp.replies import Reply
from ironkv.state.commands.named_keys import named_keys
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.slot_checks import ONE_DATABASE, refusal_of_slot
from ironkv.state.commands.table import Args, Handler, command_named, logged_handler
from ironkv.state.commands.transactions import EXEC
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slots import slot_of
from ironkv.state.tables.sharding import Sharding


def serves_all(sharding: Sharding, writes: Iterable[Any]) -> bool:
    """Return whether no write of an entry is refused. They are given as the log holds them."""
    served = sharding.served
    for write in writes:
        if type(write) is list:
            command = command_named(write[0])
            if command is not None and command.has_one_key:
                if not served[slot_of(write[1])]:
                    return False
            elif refusal(sharding, write) is not None:
                return False
        elif write:  # the index of another database
            return False
    return True


def fenced(find_handler: Callable[[bytes], Handler | None]) -> Callable[[bytes], Handler]:
    """Return a function that finds handlers as `find_handler` does, but these check their write first."""

    def handler(db: Database, write: Args, now_ms: int) -> Reply:
        assert db.keyspace.sharding is not None
        if db.index and write[0] != EFFECTS:
            return CommandError(ONE_DATABASE)
        error = refusal(db.keyspace.sharding, write)
        return error or (find_handler(write[0]) or logged_handler(write))(db, write, now_ms)

    return lambda name: handler


def refusal(sharding: Sharding, write: list[Any]) -> ReplyError | None:
    """Return the reply to a write or a transaction that must not be applied, or None."""
    parts = write[2] if write[0] == EXEC else [write]
    if any(type(part) is int and part for part in parts):
        return CommandError(ONE_DATABASE)
    for slot in map(slot_of, named_keys(parts)):
        if not sharding.served[slot]:
            return refusal_of_slot(sharding, slot)
    return None
