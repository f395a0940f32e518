"""Turns Raft log entries into the lines of `ironkv dump --log`, and selects the lines about certain keys.

An entry holds a list of *items*, such as a write command, a transaction, or the writes of a script. Each
command becomes one *line* of the listing.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from ironkv.cli.offline.state_listing import StateListing
from ironkv.hooks.registry import provided
from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.commands.admin.slowlog import without_secrets
from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.named_keys import CROSSES_DATABASES, named_keys
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.scripting.effects import (
    EFFECTS,
    EVICTIONS,
    FEATURE_LEVEL,
    REDIS_FORMS,
    as_redis_commands,
)
from ironkv.state.commands.table import command_named
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.machine import entry_codec

LISTINGS: Final[list[StateListing]] = provided(lambda module: module.listings)
FLUSHES: Final = OwnTrait("flushes")
"""Trait of a write that deletes all keys of a database without naming them. Example: FLUSHDB."""


class LogLine(NamedTuple):
    """One line of `ironkv dump --log`."""

    database: int | None
    """None for an internal line, such as TICK."""
    words: list[bytes]
    write: list[Any] | None = None
    """The write that this line shows: the same list object as in the decoded entry, for `undo` to edit.

    It is None for MULTI, EXEC and internal lines. The other lines are numbered from 1 within their entry, and
    that number is the command's *position*, as in `4711:2`.
    """


def lines_of(entry: Entry) -> tuple[int, list[LogLine]]:
    """Return the entry's time in Unix ms (0 if it has none), and its lines. Raises FatalError.

    An entry without commands is shown as a pseudo-command: MEMBERS for a membership change, TICK for an entry
    that only advances the time, and NOOP for a leader's first entry or an entry that `ironkv skip` has
    removed. Internal items, including those of modules, are shown as further pseudo-commands.
    """
    if entry.kind is EntryKind.CONFIG:
        return 0, [LogLine(None, [b"MEMBERS", entry.data])]
    if entry.kind is not EntryKind.BATCH:
        return 0, [LogLine(None, [b"NOOP", entry.data] if entry.data else [b"NOOP"])]
    stamp_ms, items = entry_codec.decode(entry.data)
    return stamp_ms, list(commands_in(items)) or [LogLine(None, [b"TICK"])]


def commands_in(items: Iterable[Any]) -> Iterator[LogLine]:
    """Yield the lines for the decoded items of an entry (see `state.machine.items`).

    An integer item selects the database for the following items. A transaction is shown between MULTI and
    EXEC.
    """
    database = 0
    for item in items:
        if isinstance(item, int):
            database = item
        elif words := next(filter(None, (each.words_for(item) for each in LISTINGS)), None):
            yield LogLine(None if item[0] == EFFECTS else database, words)
        elif item[0] == EFFECTS and len(item) == 2:
            yield from _lines_of_effects(item[1], database)
        elif item[0] == b"EXEC" and len(item) == 3 and isinstance(item[2], list):
            yield LogLine(database, [b"MULTI"])
            yield from commands_in([database, *item[2]])
            yield LogLine(database, [b"EXEC"])
        else:
            yield LogLine(database, without_secrets(item) if item[0] == b"IRONKV" else item, item)


def _lines_of_effects(effects: list[Any], database: int) -> list[LogLine]:
    """Return the lines for a list of effects: the logged writes of a script, or changes such as evictions.

    Several commands are wrapped in MULTI and EXEC, because they were applied atomically. Internal effects
    have no Redis command, so they are shown by name.
    """
    lines: list[LogLine] = []
    selected = database
    for effect in effects:
        # An eviction keeps its own name, so that nobody takes it for a client's DEL.
        is_eviction = type(effect) is list and effect[0] in EVICTIONS
        for command in [effect] if is_eviction else as_redis_commands([effect]):
            if isinstance(command, int):
                selected = command
            else:
                lines += (line._replace(write=effect) for line in commands_in([selected, command]))
    if len(lines) > 1:
        return [LogLine(database, [b"MULTI"]), *lines, LogLine(database, [b"EXEC"])]
    if not effects:  # this is `effects.CHECK`
        return [LogLine(None, [b"COMPARE-REPLICAS"])]
    return lines or [_internal_line(effect) for effect in effects if not isinstance(effect, int)]


def _internal_line(effect: list[Any]) -> LogLine:
    if effect[0] == FEATURE_LEVEL:
        return LogLine(None, [FEATURE_LEVEL, b"%d" % effect[1]])
    return LogLine(None, [effect[0]])  # no arguments, because the id of a session is a secret


def written_keys(words: list[bytes]) -> list[bytes]:
    """Return the keys that a command or an eviction may change: only `a` for `SUNIONSTORE a b c`."""
    keys = [*named_keys([words])]
    command = command_named(words[0].upper())
    if command is None or not command.key_specs:  # all keys have the same use
        return keys
    # XREADGROUP changes its streams, although Redis flags all of them as read-only.
    return [key for key, flags in keys_and_uses(command, words) if "RO" not in flags] or keys


def is_flush(line: LogLine) -> bool:
    return _has_trait(line, FLUSHES)


def concerns_database(line: LogLine, database: int | None) -> bool:
    """Return whether `ironkv dump --log --db` shows this line. `database` is None for all databases."""
    return database is None or line.database in (database, None) or _has_trait(line, CROSSES_DATABASES)


def _has_trait(line: LogLine, trait: OwnTrait) -> bool:
    command = command_named(line.words[0].upper())
    return command is not None and trait in command.own_traits


class KeyHistory:
    """Selects the log lines that write the keys of `ironkv dump --log --key` or `--keys`.

    The filter does not rebuild the data, so it also works for entries that are older than every snapshot, but
    it cannot know whether a command really changed a key. It selects every flush, even one that found the
    database empty: an undo that leaves out only the first of two flushes would rescue nothing.
    """

    def __init__(self, name: bytes, *, is_pattern: bool) -> None:
        self._matches = matcher(name) if is_pattern else name.__eq__
        self._literal = re.split(rb"[*?[\\]", name)[0] if is_pattern else name
        """Bytes with which each of the keys begins."""

    def may_concern(self, entry: Entry) -> bool:
        """Return False if the entry's bytes already show that it need not be decoded."""
        if self._literal in entry.data:
            return True
        upper = entry.data.upper()
        # The effect of a module may stand for a flush, too.
        return any(name in upper for name in (b"FLUSH", b"SWAPDB", *REDIS_FORMS))

    def selected(self, line: LogLine) -> list[bytes] | None:
        """Return the words to show for a line, or None if the line does not concern the keys."""
        if line.write is None:
            return None
        name = line.words[0].upper()
        if is_flush(line) or name == b"SWAPDB":
            return line.words
        keys = [*filter(self._matches, written_keys(line.words))]
        if not keys:
            return None
        return [name, *keys] if name in EVICTIONS else line.words
