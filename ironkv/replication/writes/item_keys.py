"""Finds out whether pending writes, or recent log entries, may change certain keys, as WATCH needs to know.

A *batch* is a group of writes that will become one log entry. A *change feed* records the changes of other
keys in a stream. So a SET can change that stream too, although the command does not name it. The parameter
`recording` describes the change feeds, and is None if there are none.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.raft.messages import BATCH, Entry
from ironkv.replication.writes.batch import PREPARED, Batch
from ironkv.state.commands.named_keys import named_keys
from ironkv.state.commands.scripting.effects import EFFECTS, EVICTIONS, REDIS_FORMS
from ironkv.state.commands.table import ONE_KEY, TABLE, Args, command_named, find
from ironkv.state.commands.transactions import EXEC
from ironkv.state.machine import entry_codec
from ironkv.state.machine.items import NeedsState, commands_of
from ironkv.state.tables.views import Recording

CHECKED_COMMANDS_MAX: Final = 2_000
"""Maximum number of commands that are searched. With more, the keys are assumed to have changed."""


def named_among(batches: Sequence[Batch], keys: set[bytes]) -> set[bytes]:
    """Return those of `keys` that a command of the batches names, in any database."""
    found: set[bytes] = set()
    for batch in batches:
        command = None if batch.name is None else command_named(batch.name)
        if command is not None and command.keys == ONE_KEY:
            found |= keys.intersection([item[1] for item in batch.items if type(item) is list])
            continue
        for item in batch.items:
            if type(item) is list and (command := command_named(item[0])) and command.keys == ONE_KEY:
                if item[1] in keys:
                    found.add(item[1])
            else:
                found |= keys.intersection(named_keys(commands_of(item)))
    return found


def may_touch(batches: Sequence[Batch], keys: set[bytes], recording: Recording | None) -> bool:
    """Return whether the batches may change one of these keys, in any database."""
    if recording is not None and recording.last_ids(keys):
        return True  # no command names a recorded stream, and even an empty entry may add to it
    if sum(len(batch.items) for batch in batches) > CHECKED_COMMANDS_MAX:
        return True
    for batch in batches:
        if batch.needs_dry_run and batch.state < PREPARED:
            return True  # a write that runs out of memory in its dry run may evict any key
        for item in batch.items:
            if isinstance(item, NeedsState):
                return True
            if any(not isinstance(args, int) and _may_touch(args, keys) for args in commands_of(item)):
                return True
    return False


def may_have_touched(entries: Sequence[Entry], keys: set[bytes], recording: Recording | None) -> bool:
    """Return whether these log entries may have changed one of `keys`, in any database.

    If in doubt, the result is True. In particular, any write counts as changing the stream of a change feed.
    `recording` must describe the feeds as of the last of the entries.

    A feed that one of the entries has dropped is missing from `recording`. Its stream is still reported as
    changed, because the command that dropped the feed has that stream as a key.
    """
    if recording is not None and recording.last_ids(keys):
        return any(entry.kind is BATCH for entry in entries)
    batches = (entry_codec.decode(entry.data)[1] for entry in entries if entry.kind is BATCH)
    commands = (args for items in batches for args in _logged_commands(items))
    return any(
        count >= CHECKED_COMMANDS_MAX or args[0] in REDIS_FORMS or _may_touch(args, keys)
        for count, args in enumerate(commands)
    )


def _logged_commands(items: list[Any]) -> Iterator[Args]:
    for item in items:
        if type(item) is not list:
            continue
        if item[0] in (EXEC, EFFECTS):
            yield from _logged_commands(item[-1])
        else:
            yield item


def _may_touch(args: Args, keys: set[bytes]) -> bool:
    if args[0] in EVICTIONS:
        return not keys.isdisjoint(args[1:])
    if args[0] not in TABLE:  # the text of a script or a library
        return False
    try:
        command = find(args)
        named = command.key_args(args)
    except CommandError:  # an effect that has a form of its own
        return True
    if "scripting" in command.acl_categories:
        return True
    if "movablekeys" in command.flags and command.find_keys is None:
        return True
    return not named or not keys.isdisjoint(named)
