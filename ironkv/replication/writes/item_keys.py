"""Finds out whether pending writes, or recent log entries, may change certain keys, as WATCH needs to know.

A *batch* is a group of writes that will become one log entry. A *change feed* records the changes of other
keys in a stream. So a SET can change that stream too, although the command does not name it. The parameter
`recording` describes the change feeds, and is None if there are none.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.raft.messages import BATCH, Entry
from ironkv.replication.writes.batch import PREPARED, Batch
from ironkv.state.commands.named_keys import CROSSES_DATABASES, named_keys
from ironkv.state.commands.scripting.effects import EFFECTS, EVICTIONS, REDIS_FORMS
from ironkv.state.commands.table import NO_KEYS, ONE_KEY, TABLE, Args, Key, command_named, find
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


def may_have_touched(entries: Sequence[Entry], keys: Collection[Key], recording: Recording | None) -> bool:
    """Return whether these log entries may have changed one of `keys`.

    If in doubt, the result is True. In particular, any write counts as changing the stream of a change feed.
    `recording` must describe the feeds as of the last of the entries.

    A feed that one of the entries has dropped is missing from `recording`. Its stream is still reported as
    changed, because the command that dropped the feed has that stream as a key.
    """
    if recording is not None and recording.last_ids({name for _, name in keys}):
        return any(entry.kind is BATCH for entry in entries)
    names: dict[int, set[bytes]] = {}
    for index, name in keys:
        names.setdefault(index, set()).add(name)
    batches = (entry_codec.decode(entry.data)[1] for entry in entries if entry.kind is BATCH)
    commands = (each for items in batches for each in _logged_commands(items, 0))
    for count, (selected, args) in enumerate(commands):
        if count >= CHECKED_COMMANDS_MAX or args[0] in REDIS_FORMS:
            return True
        if any(_may_write_to(index, args, selected) and _may_touch(args, names[index]) for index in names):
            return True
    return False


def _logged_commands(items: list[Any], selected: int) -> Iterator[tuple[int, Args]]:
    """Yield each command with the index of its database. `selected` is the database of the first one."""
    for item in items:
        if type(item) is int:
            selected = item
        elif item[0] in (EXEC, EFFECTS):
            yield from _logged_commands(item[-1], selected)
        else:
            yield selected, item


def _may_write_to(index: int, args: Args, selected: int) -> bool:
    """Return whether a command that runs in the database `selected` may change the database `index`."""
    name = args[0].upper()
    if name == b"SWAPDB":
        return b"%d" % index in args[1:]
    if name == b"FLUSHDB" or name in EVICTIONS:
        return index == selected
    command = TABLE.get(name)
    if index == selected or command is None or (command.keys == NO_KEYS and command.find_keys is None):
        return True
    return CROSSES_DATABASES in command.own_traits and b"%d" % index in args[2:]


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
