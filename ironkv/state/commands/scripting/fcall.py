"""FCALL and FCALL_RO: run the functions of libraries, which `function_libraries` loads."""

from collections.abc import Collection, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from ironkv.errors import CommandError, NotInteger
from ironkv.resp.replies import Reply
from ironkv.state.commands.scripting.eval import commands_for, enter_lua, parse_numkeys, script_of
from ironkv.state.commands.scripting.function_libraries import code_of
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.table import Args, Command, Route, command
from ironkv.state.keyspace.keyspace import Database, Keyspace


def _numkeys(args: Args) -> int:
    """Return the number of keys of `FCALL function numkeys [key ...] [arg ...]`. Raises CommandError."""
    try:
        return parse_numkeys(args)
    except NotInteger:
        raise CommandError("ERR Bad number of keys provided") from None


def keys_of_call(args: Args) -> Sequence[bytes]:
    """Return the keys of an FCALL request, or no keys if its `numkeys` is invalid.

    The error for `numkeys` is left to the handler, because Redis first reports an unknown function.
    """
    try:
        return args[3 : 3 + _numkeys(args)]
    except CommandError:
        return ()


def _call(context: Context, db: Database, args: Args, now_ms: int, read_only: bool) -> Reply:
    found = db.keyspace.tables.libraries.find(args[1])
    if found is None:
        raise CommandError("ERR Function not found")
    library, function = found
    count = _numkeys(args)
    keys = args[3 : 3 + count]
    commands = commands_for(context, db, function.flags, keys, now_ms, read_only)
    code = code_of(library.text)
    argv = args[3 + count :]
    context.lua.used_libraries.add(code.sha)
    lua = context.lua.interpreter
    return enter_lua(db, lua.call, function.name, code.sha, code.source, keys, argv, commands)


@command(
    "FCALL",
    -3,
    Route.WRITE,
    "noscript stale skip_monitor no_mandatory_keys movablekeys @scripting "
    "+runs_lua +runs_on_leader +adds_data",
    key_specs="2 keynum 0 1 1: RW access update",
    find_keys=keys_of_call,
)
def fcall(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """FCALL function numkeys [key ...] [arg ...]."""
    return _call(context, db, args, now_ms, False)


@command(
    "FCALL_RO",
    -3,
    Route.READ,
    "readonly noscript stale skip_monitor no_mandatory_keys movablekeys @scripting +runs_lua",
    key_specs="2 keynum 0 1 1: RO access",
    find_keys=keys_of_call,
)
def fcall_ro(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """FCALL_RO function numkeys [key ...] [arg ...]."""
    return _call(context, db, args, now_ms, True)


class Declaration(Enum):
    """What a script or function says about its writes."""

    MISSING = auto()
    """It does not exist."""
    NOTHING = auto()
    """It is a script without a line `#!lua`, or with an invalid one."""
    WRITES = auto()
    NO_WRITES = auto()


def declaration_of(keyspace: Keyspace, command: Command, args: Args) -> Declaration:
    """Return what the script of an EVAL, EVALSHA or FCALL declares."""
    flags: Collection[str] | None = None
    if command.name == "FCALL":
        found = keyspace.tables.libraries.find(args[1])
        if found is None:
            return Declaration.MISSING
        flags = found[1].flags
    else:
        text = args[1] if command.name == "EVAL" else keyspace.tables.scripts.texts.get(args[1].lower())
        if text is None:
            return Declaration.MISSING
        if text.startswith(b"#!"):
            with suppress(CommandError):
                flags = script_of(text).flags
    if flags is None:
        return Declaration.NOTHING
    return Declaration.NO_WRITES if "no-writes" in flags else Declaration.WRITES


_CANNOT_WRITE: Final = (Declaration.MISSING, Declaration.NO_WRITES)


def cannot_write(keyspace: Keyspace, command: Command, args: Args) -> bool:
    """Return whether a script or function has the flag `no-writes`, or does not exist."""
    return declaration_of(keyspace, command, args) in _CANNOT_WRITE


def needs_no_log(keyspace: Keyspace, command: Command, args: Args) -> bool:
    """Return whether a script or function changes nothing. The first EVAL of a script caches it."""
    return declaration_of(keyspace, command, args) in _CANNOT_WRITE and (
        command.name != "EVAL" or script_of(args[1]).sha in keyspace.tables.scripts.texts
    )
