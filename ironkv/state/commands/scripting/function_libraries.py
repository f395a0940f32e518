"""The handlers of FUNCTION LOAD, LIST, DELETE and related commands.

When a library is loaded, only the leader runs its code. The log entry then holds the library's text together
with the list of functions that the code has registered, so the other replicas need not run Lua to apply it.
The libraries are stored in `state.tables.libraries`.
"""

import hashlib
import re
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from ironkv.errors import CommandError, LimitExceeded
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Members, Reply, Status
from ironkv.state.commands.containers import container, wrong_subcommand
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.scripting import effects
from ironkv.state.commands.scripting.eval import cached_by_text, enter_lua
from ironkv.state.commands.scripting.redis_call import Context, NoCommands
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.lua.interpreter import SCRIPT_BYTES
from ironkv.state.rdb import payload
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.tables.libraries import Function, Libraries, Library
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.size_limits import LIBRARIES_BYTES, check_total
from ironkv.system import clock

ENGINE: Final = b"LUA"
LOADING_S: Final = 1
"""Maximum duration of a library's code in seconds."""
_is_name = re.compile(rb"[A-Za-z0-9_]+").fullmatch


class Code(NamedTuple):
    """The text of a library, parsed."""

    name: bytes
    sha: bytes
    """SHA-1 of the whole text, in hexadecimal."""
    source: bytes
    """Text without the first line. The line break stays, so that lines keep their numbers."""


@cached_by_text
def code_of(text: bytes) -> Code:
    """Parse the text of a library, which begins with `#!lua name=…`. Raises CommandError."""
    if len(text) > SCRIPT_BYTES:
        raise LimitExceeded(f"ERR library has more than {SCRIPT_BYTES} bytes")
    if not text.startswith(b"#!"):
        raise CommandError("ERR Missing library metadata")
    line, end, rest = text.partition(b"\n")
    words = None if not end or b"\0" in line else split_words(line)
    if not words:
        raise CommandError("ERR Invalid library metadata")
    name = _name_of(words[1:])
    if not _is_name(name):
        raise CommandError(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one "
            "character long"
        )
    if words[0].upper() != b"#!" + ENGINE:
        raise CommandError(f"ERR Engine '{decode_text(words[0][2:])}' not found")
    return Code(name, hashlib.sha1(text, usedforsecurity=False).hexdigest().encode(), b"\n" + rest)


def _name_of(words: list[bytes]) -> bytes:
    name = None
    for word in words:
        if word[:5].lower() != b"name=":
            raise CommandError(f"ERR Invalid metadata value given: {decode_text(word)}")
        if name is not None:
            raise CommandError("ERR Invalid metadata value, name argument was given multiple times")
        name = word[5:]
    if name is None:
        raise CommandError("ERR Library name was not given")
    return name


class _LibraryLoad(NoCommands):
    """Caller of a library's code, which limits its duration."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._deadline = clock.boot_s() + LOADING_S

    def poll(self) -> None:
        """Raise CommandError if the code takes too long, or another exception that aborts the script call."""
        super().poll()
        if clock.boot_s() > self._deadline:
            raise CommandError("ERR Error registering functions: ERR FUNCTION LOAD timeout")


def _loaded(context: Context, db: Database, text: bytes, others: Libraries) -> Library:
    """Run a library's code, which registers its functions. Raises CommandError, also for a name in use."""
    code = code_of(text)
    if code.name in others:
        raise library_exists(code.name)
    lua = context.lua.interpreter
    found = enter_lua(db, lua.functions, code.sha, code.source, _LibraryLoad(context))
    if not found:
        raise CommandError("ERR No functions registered")
    return Library(code.name, text, tuple(map(Function.from_plain, found)))


def library_exists(name: bytes) -> CommandError:
    """Return the error of FUNCTION LOAD for a name that is taken."""
    return CommandError(f"ERR Library '{name.decode()}' already exists")


def _is_repeated(db: Database, text: bytes) -> bool:
    """Return whether this cluster is a shard, and already has a library with exactly this text.

    Redis Cluster clients send FUNCTION LOAD to every shard. In IronKV, the first of these requests already
    loads the library on all shards. So the other requests must succeed instead of reporting that the library
    exists.
    """
    return db.keyspace.slot_ownership is not None and any(
        each.text == text for each in db.keyspace.tables.libraries
    )


def _check_size(present: Libraries, coming: Collection[Library], *, flush: bool) -> None:
    """Raise CommandError if the libraries would be too large after `_add`."""
    names = {library.name for library in coming}
    kept = [] if flush else [library for library in present if library.name not in names]
    before = sum(library.size for library in present)
    after = sum(library.size for library in (*kept, *coming))
    check_total("the function libraries", before, after, LIBRARIES_BYTES, "delete a library first")


def _add(context: Context, db: Database, libraries: Sequence[Library], *, flush: bool) -> None:
    """Add libraries as `effects.add_libraries` does, and record the effect. Raises CommandError."""
    if db.keyspace.upstream is not None:
        raise CommandError(db.keyspace.upstream.refusal)
    _check_size(db.keyspace.tables.libraries, libraries, flush=flush)
    plain = [library.plain() for library in libraries]
    effects.add_libraries(db, libraries, flush=flush)
    context.changed(db.index, [effects.LIBRARIES, flush, plain])


# -- the commands


container(
    "FUNCTION",
    """
LOAD [REPLACE] <FUNCTION CODE>
    Create a new library with the given library name and code.
DELETE <LIBRARY NAME>
    Delete the given library.
LIST [LIBRARYNAME PATTERN] [WITHCODE]
    Return general information on all the libraries:
    * Library name
    * The engine used to run the Library
    * Functions list
    * Library code (if WITHCODE is given)
    It also possible to get only function that matches a pattern using LIBRARYNAME argument.
STATS
    Return information about the current function running:
    * Function name
    * Command used to run the function
    * Duration in MS that the function is running
    If no function is running, return nil
    In addition, returns a list of available engines.
KILL
    Kill the current running function.
FLUSH [ASYNC|SYNC]
    Delete all the libraries.
    When called without the optional mode argument, the behavior is determined by the
    lazyfree-lazy-user-flush configuration directive. Valid modes are:
    * ASYNC: Asynchronously flush the libraries.
    * SYNC: Synchronously flush the libraries.
DUMP
    Return a serialized payload representing the current libraries, can be restored using FUNCTION RESTORE command
RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]
    Restore the libraries represented by the given payload, it is possible to give a restore policy to
    control how to handle existing libraries (default APPEND):
    * FLUSH: delete all existing libraries.
    * APPEND: appends the restored libraries to the existing libraries. On collision, abort.
    * REPLACE: appends the restored libraries to the existing libraries, On collision, replace the old
      libraries with the new libraries (notice that even on this option there is a chance of failure
      in case of functions name collision with another library).
""",  # noqa: E501
    flags="loading stale @scripting",
)


def parse_load(args: Args) -> bool:
    """Return whether a FUNCTION LOAD has the option REPLACE. Raises CommandError for any other option.

    The library's code is not checked here, but later, when the leader runs it.
    """
    for word in args[2:-1]:
        if word.upper() != b"REPLACE":
            raise CommandError(f"ERR Unknown option given: {decode_text(word)}")
    return len(args) > 3


@command(
    "FUNCTION|LOAD",
    -3,
    Route.WRITE,
    "write denyoom noscript @scripting +runs_on_leader +audited +for_all_shards",
    check=parse_load,
)
def function_load(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """Load a library: FUNCTION LOAD [REPLACE] function-code."""
    libraries = db.keyspace.tables.libraries
    replace = parse_load(args) or _is_repeated(db, args[-1])
    library = _loaded(context, db, args[-1], Libraries() if replace else libraries)
    libraries.check([library], replace=replace)
    _add(context, db, [library], flush=False)
    return library.name


@command(
    "FUNCTION|DELETE",
    3,
    Route.WRITE,
    "write noscript @scripting +deletes +audited +audits_arguments +for_all_shards",
)
def function_delete(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete a library: FUNCTION DELETE library-name."""
    with db.keyspace.tables.changing(Tables.libraries) as libraries:
        has_existed = libraries.remove(args[2])
    if not has_existed and db.keyspace.slot_ownership is None:  # `_is_repeated`
        raise CommandError("ERR Library not found")
    return OK


def check_flush(args: Args) -> None:
    """Check the mode of a FUNCTION FLUSH. Raises CommandError."""
    if len(args) > 3:
        raise wrong_subcommand(args)
    if len(args) == 3 and args[2].upper() not in (b"ASYNC", b"SYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")


@command(
    "FUNCTION|FLUSH",
    -2,
    Route.WRITE,
    "write noscript @scripting +deletes +heavy +audited +for_all_shards",
    check=check_flush,
)
def function_flush(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete all libraries: FUNCTION FLUSH [ASYNC | SYNC]. Both modes do the same."""
    db.keyspace.tables.libraries = Libraries()
    return OK


class ListOptions(NamedTuple):
    """Options of a FUNCTION LIST."""

    pattern: bytes | None
    with_code: bool


def parse_list(args: Args) -> ListOptions:
    """Parse the options of a FUNCTION LIST. Raises CommandError."""
    pattern = None
    with_code = False
    words = iter(args[2:])
    for word in words:
        if word.upper() == b"WITHCODE" and not with_code:
            with_code = True
        elif word.upper() == b"LIBRARYNAME" and pattern is None:
            pattern = next(words, None)
            if pattern is None:
                raise CommandError("ERR library name argument was not given")
        else:
            raise CommandError(f"ERR Unknown argument {decode_text(word)}")
    return ListOptions(pattern, with_code)


@command("FUNCTION|LIST", -2, Route.READ, "noscript @scripting")
def function_list(db: Database, args: Args, now_ms: int) -> Reply:
    """List libraries: FUNCTION LIST [LIBRARYNAME library-name-pattern] [WITHCODE]."""
    pattern, with_code = parse_list(args)
    matches = None if pattern is None else matcher(pattern.lower())
    found = []
    for library in db.keyspace.tables.libraries:
        if matches is None or matches(library.name.lower()):
            functions = [_described(function) for function in library.functions]
            entry = {b"library_name": library.name, b"engine": ENGINE, b"functions": functions}
            found.append(entry | {b"library_code": library.text} if with_code else entry)
    return found


def _described(function: Function) -> Reply:
    flags = Members(Status(flag.encode()) for flag in function.flags)
    return {b"name": function.name, b"description": function.description, b"flags": flags}


@command("FUNCTION|DUMP", 2, Route.READ, "noscript @scripting")
def function_dump(db: Database, args: Args, now_ms: int) -> Reply:
    """Dump all libraries in RDB version 10, which Redis 7.0 and later versions can restore."""
    return payload.dump_libraries(library.text for library in db.keyspace.tables.libraries)


def parse_restore(args: Args) -> bytes:
    """Return the policy of a FUNCTION RESTORE, and check the payload. Raises CommandError."""
    if len(args) > 4:
        raise wrong_subcommand(args)
    policy = args[3].upper() if len(args) == 4 else b"APPEND"
    if policy not in (b"FLUSH", b"APPEND", b"REPLACE"):
        raise CommandError("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    if not payload.is_whole(args[2]):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    return policy


@command(
    "FUNCTION|RESTORE",
    -3,
    Route.WRITE,
    "write denyoom noscript @scripting +heavy +runs_on_leader +audited +for_all_shards",
    check=parse_restore,
)
def function_restore(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """Restore all libraries or none: FUNCTION RESTORE serialized-value [FLUSH | APPEND | REPLACE]."""
    policy = parse_restore(args)
    together = Libraries()
    room = max(LIBRARIES_BYTES, sum(library.size for library in db.keyspace.tables.libraries))
    try:
        for text in payload.load_libraries(args[2]):
            library = _loaded(context, db, text, together)
            together.add([library], replace=False)
            room -= library.size
            if room < 0:  # a short payload can hold many compressed libraries: refuse before all have run
                _check_size(db.keyspace.tables.libraries, together, flush=True)
    except Corrupt as error:
        raise CommandError(f"ERR {error}") from None
    libraries = list(together)
    if policy != b"FLUSH":
        replace = policy == b"REPLACE" or all(_is_repeated(db, each.text) for each in libraries)
        db.keyspace.tables.libraries.check(libraries, replace=replace)
    _add(context, db, libraries, flush=policy == b"FLUSH")
    return OK
