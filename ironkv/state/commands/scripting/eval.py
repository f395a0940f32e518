"""The handlers of EVAL, EVALSHA and SCRIPT.

A script that may write runs only once, on the leader, and the log gets its writes instead of the script
(`features.scripts`). A read-only script runs on the node that answers the request. The script cache is
replicated, so EVALSHA finds a script either on every node or on none.

`redis_call` runs the commands that a script calls, and the package `ironkv.state.lua` runs the Lua code.
"""

import hashlib
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache, wraps
from typing import Any, Final, NamedTuple, cast

from ironkv.errors import CommandError, LimitExceeded
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.arguments import SMALL_INTEGERS, integer
from ironkv.state.commands.containers import container
from ironkv.state.commands.scripting import effects
from ironkv.state.commands.scripting.redis_call import Abandoned, Context, NoCommands, ScriptCommands
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.lua.interpreter import SCRIPT_BYTES
from ironkv.state.tables.scripts import ScriptCache
from ironkv.state.tables.size_limits import ENTRY_BYTES, LOADED_SCRIPTS_BYTES, check_total

SHA_SIZE: Final = 40
FLAGS: Final = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})
KNOWN_SCRIPTS: Final = 512
"""Number of scripts whose SHA-1 and flags are cached. Hashing takes longer than a short script runs."""
KNOWN_BYTES: Final = 16 << 20
"""Maximum bytes of the texts in such a cache."""


class Script(NamedTuple):
    """A script, with the flags of its first line."""

    sha: bytes
    """SHA-1 of the whole text, in hexadecimal."""
    source: bytes
    """Text without a first line `#!lua …`. The line break stays, so that lines keep their numbers."""
    flags: frozenset[str] | None
    """Flags of the line `#!lua …`. None without one: then the rules of scripts before Redis 7 apply."""


# -- the text of a script


def cached_by_text[*Given, T](parse: Callable[[*Given], T]) -> Callable[[*Given], T]:
    """Return a cached version of `parse`, whose last argument is the text of a script or library.

    The cache has up to `KNOWN_SCRIPTS` entries, and each keeps its text in memory. With the longest allowed
    texts, that could take gigabytes. So the whole cache is also cleared each time that `KNOWN_BYTES` of text
    have been added. The script cache of EVALSHA has a size limit too, but that limit does not bound the cache
    here, which also holds scripts that were rejected, or removed by SCRIPT FLUSH.
    """
    added = 0

    @lru_cache(KNOWN_SCRIPTS)
    @wraps(parse)
    def cached(*args: Any) -> T:
        nonlocal added
        result = parse(*args)
        added += len(args[-1])
        if added > KNOWN_BYTES:
            cached.cache_clear()
            added = len(args[-1])
        return result

    return cast("Callable[[*Given], T]", cached)


@cached_by_text
def script_of(text: bytes) -> Script:
    """Parse the text of a script. Raises CommandError."""
    if len(text) > SCRIPT_BYTES:
        raise LimitExceeded(f"ERR script has more than {SCRIPT_BYTES} bytes")
    sha = hashlib.sha1(text, usedforsecurity=False).hexdigest().encode()
    if not text.startswith(b"#!"):
        return Script(sha, text, None)
    line, end, rest = text.partition(b"\n")
    if not end:
        raise CommandError("ERR Invalid script shebang")
    words = split_words(line)
    if not words:
        raise CommandError("ERR Invalid engine in script shebang")
    return Script(sha, b"\n" + rest, _flags_of([decode_text(word) for word in words]))


@cached_by_text
def _script_with_id(_id: int, text: bytes) -> Script:
    """Parse the text of a script that EVALSHA has found in the script cache. Pass `id(text)` as `_id`.

    The results of this function are memoized. `_id` makes a memoized result match only the very same bytes
    object, so that a lookup never has to compare two long texts byte by byte.
    """
    return script_of(text)


def _flags_of(words: list[str]) -> frozenset[str]:
    if words[0] != "#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {words[0]}")
    flags: set[str] = set()
    for word in words[1:]:
        name, _, value = word.partition("=")
        if name != "flags" or word == name:
            raise CommandError(f"ERR Unknown lua shebang option: {word}")
        for flag in value.split(",") if value else ():
            if flag not in FLAGS:
                raise CommandError(f"ERR Unexpected flag in script shebang: {flag}")
            flags.add(flag)
    return frozenset(flags)


# -- running a script


_MUST_NOT_RUN: Final = (
    "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'"
)


def parse_numkeys(args: Args) -> int:
    """Return the number of keys of `EVAL script numkeys [key ...] [arg ...]`. Raises CommandError."""
    count = SMALL_INTEGERS.get(args[2])
    if count is None:
        count = integer(args[2])
    if count > len(args) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    return count


def keys_of_script(args: Args) -> Sequence[bytes]:
    """Return the keys that the caller of a script declares. Raises CommandError."""
    return args[3 : 3 + parse_numkeys(args)]


def commands_for(
    context: Context,
    db: Database,
    flags: Collection[str] | None,
    keys: Sequence[bytes],
    now_ms: int,
    read_only: bool,
) -> ScriptCommands:
    """Check that a script or function may start, and return the object that executes its `redis.call`s.

    `flags` are those of the script's `#!lua` line or of the function, or None for a script without that line.
    `keys` are its KEYS, and `read_only` is set for commands such as EVAL_RO.

    Raises CommandError if the flags forbid running it, for example when memory is full. Raises Abandoned if
    this node is a follower and the script has flags, but not `no-writes`. Such a script may write, so it must
    run on the leader.
    """
    if flags is not None and "no-cluster" in flags:
        refusal = CommandError("ERR Can not run script on cluster, 'no-cluster' flag is set.")
        if context.is_cluster:
            raise refusal
        if context.looks_for_misfit and context.misfit is None:
            context.misfit = refusal, [*keys]
    if flags is not None and "no-writes" in flags:
        read_only = True
    elif flags is not None and read_only:
        raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
    elif flags is not None and context.redirect is not None:
        raise Abandoned(context.redirect)
    may_add = context.space_error is None or (flags is not None and "allow-oom" in flags)
    if not may_add and flags is not None and not read_only:
        raise CommandError(_MUST_NOT_RUN)
    commands = ScriptCommands(context, db, now_ms, read_only, may_add)
    if db.keyspace.slot_ownership is not None and flags is not None and "allow-cross-slot-keys" not in flags:
        commands.confine_to_slot(keys)
    if context.is_routed or context.looks_for_misfit:
        commands.judge_by_declared_keys(keys)
    return commands


def _run(context: Context, db: Database, script: Script, args: Args, now_ms: int, read_only: bool) -> Reply:
    end = 3 + parse_numkeys(args)
    keys = args[3:end]
    commands = commands_for(context, db, script.flags, keys, now_ms, read_only)
    lua = context.lua.interpreter
    return enter_lua(db, lua.run, script.sha, script.source, keys, args[end:], commands)


def enter_lua[*Given, T](db: Database, run: Callable[[*Given], T], *args: *Given) -> T:
    """Call `run`, which enters Lua, with `Keyspace.scripted` set."""
    keyspace = db.keyspace
    keyspace.scripted = True
    try:
        return run(*args)
    finally:
        keyspace.scripted = False


def compile_script(context: Context, db: Database, text: bytes) -> Script:
    """Parse and compile a script. Raises CommandError."""
    script = script_of(text)
    lua = context.lua.interpreter
    enter_lua(db, lua.compile, script.sha, script.source, NoCommands(context))
    return script


def _cached(db: Database, sha: bytes) -> bytes:
    """Return the text of a cached script. Raises CommandError."""
    text = db.keyspace.tables.scripts.texts.get(sha.lower()) if len(sha) == SHA_SIZE else None
    if text is None:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    return text


@command(
    "EVAL",
    -3,
    Route.WRITE,
    "noscript stale skip_monitor no_mandatory_keys movablekeys @scripting +has_script_text "
    "+runs_lua +runs_on_leader +adds_data",
    key_specs="2 keynum 0 1 1: RW access update",
    check=parse_numkeys,
    find_keys=keys_of_script,
)
def eval_(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """EVAL script numkeys [key ...] [arg ...]."""
    script = script_of(args[1])
    # A follower must not add to the cache, which is replicated state.
    if script.sha not in db.keyspace.tables.scripts.texts and context.redirect is None:
        compile_script(context, db, args[1])
        _keep(context, db, script, args[1], loaded=False)
    return _run(context, db, script, args, now_ms, False)


def _keep(context: Context, db: Database, script: Script, text: bytes, *, loaded: bool) -> None:
    """Add a script to the cache of all nodes."""
    effects.add_script(db, script.sha, text, loaded=loaded)
    context.changed(db.index, [effects.SCRIPT, script.sha, text, int(loaded)])


@command(
    "EVALSHA",
    -3,
    Route.WRITE,
    "noscript stale skip_monitor no_mandatory_keys movablekeys @scripting "
    "+runs_lua +runs_on_leader +adds_data",
    key_specs="2 keynum 0 1 1: RW access update",
    check=parse_numkeys,
    find_keys=keys_of_script,
)
def evalsha(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """EVALSHA sha1 numkeys [key ...] [arg ...]."""
    text = _cached(db, args[1])
    return _run(context, db, _script_with_id(id(text), text), args, now_ms, False)


@command(
    "EVAL_RO",
    -3,
    Route.READ,
    "readonly noscript stale skip_monitor no_mandatory_keys movablekeys @scripting +runs_lua "
    "+has_script_text",
    key_specs="2 keynum 0 1 1: RO access",
    find_keys=keys_of_script,
)
def eval_ro(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """EVAL_RO script numkeys [key ...] [arg ...]: it is a read, so it does not cache the script."""
    parse_numkeys(args)
    return _run(context, db, script_of(args[1]), args, now_ms, True)


@command(
    "EVALSHA_RO",
    -3,
    Route.READ,
    "readonly noscript stale skip_monitor no_mandatory_keys movablekeys @scripting +runs_lua",
    key_specs="2 keynum 0 1 1: RO access",
    find_keys=keys_of_script,
)
def evalsha_ro(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """EVALSHA_RO sha1 numkeys [key ...] [arg ...]."""
    parse_numkeys(args)
    text = _cached(db, args[1])
    return _run(context, db, _script_with_id(id(text), text), args, now_ms, True)


# -- the script cache


container(
    "SCRIPT",
    """
DEBUG (YES|SYNC|NO)
    Set the debug mode for subsequent scripts executed.
EXISTS <sha1> [<sha1> ...]
    Return information about the existence of the scripts in the script cache.
FLUSH [ASYNC|SYNC]
    Flush the Lua scripts cache. Very dangerous on replicas.
    When called without the optional mode argument, the behavior is determined by the
    lazyfree-lazy-user-flush configuration directive. Valid modes are:
    * ASYNC: Asynchronously flush the scripts cache.
    * SYNC: Synchronously flush the scripts cache.
KILL
    Kill the currently executing Lua script.
LOAD <script>
    Load a script into the scripts cache without executing it.
""",
    flags="loading stale @scripting",
    traits="+during_migration",
)


@command(
    "SCRIPT|LOAD",
    3,
    Route.WRITE,
    "noscript stale @scripting +heavy +runs_on_leader +adds_data +for_replicas +on_every_shard "
    "+skips_lost_shards +has_script_text",
)
def script_load(db: Database, args: Args, now_ms: int, context: Context) -> Reply:
    """SCRIPT LOAD script."""
    script = compile_script(context, db, args[2])
    scripts = db.keyspace.tables.scripts
    if script.sha not in scripts.texts or script.sha in scripts.evaluated:
        before = scripts.loaded_bytes()
        after = before + len(args[2]) + ENTRY_BYTES
        check_total(
            "the loaded scripts", before, after, LOADED_SCRIPTS_BYTES, "run SCRIPT FLUSH, or use EVAL"
        )
        _keep(context, db, script, args[2], loaded=True)
    return script.sha


@command("SCRIPT|EXISTS", -3, Route.READ, "noscript @scripting +on_every_shard +skips_lost_shards")
def script_exists(db: Database, args: Args, now_ms: int) -> Reply:
    """SCRIPT EXISTS sha1 [sha1 ...]."""
    return [1 if sha.lower() in db.keyspace.tables.scripts.texts else 0 for sha in args[2:]]


@command("SCRIPT|SHOW", 3, Route.READ, "noscript @keyspace @read @scripting")
def script_show(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the text of a cached script: SCRIPT SHOW sha1."""
    return _cached(db, args[2])


def check_script_flush(args: Args) -> None:
    """Check the mode of a SCRIPT FLUSH. Raises CommandError."""
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")


@command(
    "SCRIPT|FLUSH",
    -2,
    Route.WRITE,
    "noscript @scripting +deletes +heavy +audited +for_replicas +on_every_shard",
    check=check_script_flush,
)
def script_flush(db: Database, args: Args, now_ms: int) -> Reply:
    """SCRIPT FLUSH [ASYNC | SYNC]: both modes do the same."""
    db.keyspace.tables.scripts = ScriptCache()
    return OK


def asks_to_debug(args: Args) -> bool:
    """Return whether a request is SCRIPT DEBUG YES or SCRIPT DEBUG SYNC."""
    return (
        len(args) == 3
        and args[0].upper() == b"SCRIPT"
        and args[1].upper() == b"DEBUG"
        and args[2].upper() in (b"YES", b"SYNC")
    )
