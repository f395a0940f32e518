"""Interpreter: runs EVAL scripts and FCALL functions in one shared Lua state, through the library lupa.

A script runs its commands through a `Caller`, which the interpreter also polls about every millisecond. If
the `Caller` raises an exception other than a command error, the script is aborted, and may later be restarted
from the beginning. Any change that a script has made to the Lua state is undone before the next script runs,
except for changes to a library's local variables.

The *sandbox* is the trusted Lua code in this directory. Only the sandbox holds references to Python
functions, as upvalues. These Python functions must not raise exceptions, because a script could catch an
exception with pcall and keep running. Instead, they store the exception in `_problem` and tell the sandbox to
abort the script.
"""

import ctypes
import hashlib
import logging
import re
import struct
from collections.abc import Callable, Iterator
from functools import cache, lru_cache, partial
from itertools import islice
from pathlib import Path
from secrets import randbits
from typing import Any, Final, Protocol

from lupa import lua51

from ironkv.errors import CommandError, LimitExceeded, ReplyError
from ironkv.resp.doubles import format_float
from ironkv.resp.replies import OK, ByProtocol, Reply
from ironkv.state.lua.conversion import ToLua, as_returned, error_of, read_written, room_for, short_array
from ironkv.state.lua.varargs import split_parameters

log = logging.getLogger(__name__)

ARGUMENT_BYTES: Final = 64 << 20
"""Maximum bytes of the keys and arguments of a script call, for which Lua must have memory."""
SCRIPT_BYTES: Final = 4 << 20
"""Maximum bytes of a script, of a library, and of a text that a script compiles."""
MEMORY_BYTES: Final = 1 << 30
"""Memory of the Lua state in bytes, garbage included, above which a script cannot continue."""
MEMORY_MIN: Final = 24 << 20
"""Lowest limit that `Interpreter.fit_into` sets in place of `MEMORY_BYTES`."""
SPARE_BYTES: Final = 256 << 20
"""Bytes kept free for lupa, where a failed allocation hangs the process. The table of strings may double."""
GARBAGE_BYTES: Final = 256 << 10
"""Bytes by which a script may leave Lua's memory larger than twice what the last collection has kept."""
LONG_BYTES: Final = 64 << 10
"""Bytes of a reply after which Lua measures its memory at once."""
VALUE_BYTES: Final = 80
"""Memory of a string in a table, beside its contents."""
CACHED: Final = 2_000
"""Maximum number of scripts, and of libraries, that stay compiled."""
LOG_LINES: Final = 1_000
"""Maximum number of log lines of one script call."""
SHORT: Final = 64
"""Maximum number of keys and arguments that are passed one by one, which is faster than two tables."""
PIECE: Final = 32
"""Values that are passed between two polls.

One string can take a millisecond: Lua hashes only some of its bytes, and compares it with all that collide.
"""
MATCH_STEPS: Final = 10_000_000
"""Steps that a pattern may need at worst in Lua's own matcher, which nothing can interrupt: about 0.1 s."""

_NO_MEMORY: Final = "OOM not enough memory for this script or its reply; nothing was done"

LUA_DIRECTORY: Final = Path(__file__).parent
LUA_FILES: Final = (
    "limits", "base", "random", "patterns", "bit", "struct", "cmsgpack", "cjson", "replies", "redis_api",
    "eval", "functions",
)  # fmt: skip
"""Files that build the sandbox, in this order."""

_WRITTEN, _FAILED, _STOPPED, _MALFORMED, _PASSED = range(5)
"""Kinds of results, as in eval.lua."""
_OK, _ABORTED, _BAD_ARGUMENT, _ERROR, _LONG, _ARRAY, _HELD = 0.5, 1.5, 2.5, 3.5, 4.5, 5.5, 6.5
"""Numbers before unusual replies, as in redis_api.lua. No command returns such a number to Lua."""
_DIGITS: Final = {number: b"%d" % number for number in range(-1, 10)}
_LEVELS: Final = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
_returned_call = re.compile(rb"\breturn\s+[\w.:]+\s*\(.{0,100}")


class LuaOutOfMemory(LimitExceeded):
    """A script or its reply has exceeded Lua's memory. The caller must discard the script's writes."""


class Caller(Protocol):
    """What a running script needs of the node."""

    def call(self, args: list[bytes]) -> Reply:
        """Run one command. A CommandError becomes the script's error. Other exceptions abort the script."""

    def may(self, args: list[bytes]) -> bool | None:
        """Return whether the user may run a command, or None if the command does not exist."""

    def poll(self) -> None:
        """Check whether the script may continue. An exception aborts it.

        This is called about every millisecond, also while a long text is compiled.
        """


class Interpreter:
    """Interpreter for scripts. Any thread may use it, but only one at a time."""

    def __init__(self, version: str) -> None:
        self._caller: Any = None
        """Caller of the running script, else None."""
        self._problem: BaseException | None = None
        """The exception that aborted the script. Lua code must not see it."""
        self._source, self._chunk = b"", b""
        """Text of the running script, and its name in Lua."""
        self._failed = b""
        """Name of the last command that failed."""
        self._proto = 2
        self._held: Reply = None
        """Large reply of a command, which stays outside of Lua if the script only returns it."""
        self._log: list[tuple[int, bytes]] = []
        self._scripts: dict[bytes, Any] = {}
        """Compiled scripts, by digest."""
        self._libraries: dict[bytes, dict[bytes, Any]] = {}
        """Functions of loaded libraries, by digest and name."""
        self._limit = MEMORY_BYTES
        """Present limit in bytes. If more than half stays in use, all compiled scripts are dropped."""
        self._lua = lua51.LuaRuntime(
            encoding=None,
            source_encoding="latin-1",
            register_eval=False,
            register_builtins=False,
            attribute_filter=_no_attribute,
            unpack_returned_tuples=True,
            max_memory=MEMORY_BYTES + SPARE_BYTES,
        )
        _abort_on_panic(self._lua)
        self._used = self._lua.get_memory_used
        self._collect_garbage = self._lua.eval("collectgarbage")
        """Unlike lupa's `gccollect`, this releases Python's lock, so that heartbeats continue meanwhile."""
        self._sandbox = self._build(version)
        self._run = self._sandbox[b"run"]
        self._run_short = self._sandbox[b"run_short"]
        self._to_lua = ToLua(self._table, self._sandbox[b"keyed"]).value
        self._collects_above = 0
        """Bytes of Lua's memory above which garbage is collected at the end of a script."""
        self._collect()

    def fit_into(self, free: int) -> None:
        """Set Lua's memory limit for the following scripts, given that the process has `free` bytes left.

        The limit is (Lua's current memory + `free`) / 2, but at least `MEMORY_MIN` and at most
        `MEMORY_BYTES`. The other half is a reserve for lupa and the allocator. Do not call this while a
        script is running.
        """
        limit = max(MEMORY_MIN, min(MEMORY_BYTES, (self._used() + free) // 2))
        if limit != self._limit:
            self._limit = limit
            self._collects_above = min(self._collects_above, limit // 2)
            self._sandbox[b"limit_kb"] = limit >> 10
            self._tidy()

    def compile(self, sha: bytes, source: bytes, caller: Caller) -> None:
        """Check that the script compiles. Raises CommandError, and what `caller.poll` raises."""
        self._caller = caller
        if sha not in self._scripts:
            self._script(sha, source)

    def run(self, sha: bytes, source: bytes, keys: list[bytes], argv: list[bytes], caller: Caller) -> Reply:
        """Run an EVAL script, compiling it if necessary, and return its reply.

        An error that the script raises is returned as an error reply. Raises CommandError if the script does
        not compile or runs out of memory. If an exception of `caller` aborts the script, that exception is
        raised again.
        """
        self._caller = caller
        self._source = source
        self._chunk = b"user_script"
        function = self._scripts.get(sha) or self._script(sha, source)
        return self._execute(function, sha, keys, argv)

    def call(
        self, name: bytes, sha: bytes, source: bytes, keys: list[bytes], argv: list[bytes], caller: Caller
    ) -> Reply:
        """Return the reply of a function of the library with this digest and source. Raises as `run` does."""
        self._caller = caller
        self._source = source
        self._chunk = b"user_function"
        if sha not in self._libraries:
            self._load_library(sha, source)
            self._log.clear()  # the library wrote its log lines when it was first loaded
        functions = self._libraries[sha]
        function = functions.get(name)
        if function is None:
            function = functions[name] = self._unpolled(b"function_of", sha, name)
        return self._execute(function, name, keys, argv)

    def functions(self, sha: bytes, source: bytes, caller: Caller) -> list[Any]:
        """Run the top-level code of a function library, and return the functions that it registers.

        Each function is returned as [name, description or None, flags]. The code runs even if the library is
        already cached. Raises the same errors as `run`.
        """
        self._caller = caller
        found = self._load_library(sha, source)
        self._tidy()
        return found

    def unload(self, sha: bytes) -> None:
        """Make the next call of a library load it again, which resets its local variables."""
        self._libraries.pop(sha, None)

    def unload_all(self) -> None:
        """Unload every library."""
        self._libraries.clear()

    # -- in and out of Lua

    def _script(self, sha: bytes, source: bytes) -> Any:
        if len(self._scripts) >= CACHED:
            self._scripts.clear()
        result = self._enter(self._sandbox[b"load_script"], (source,))
        if type(result) is tuple:
            value, kind = result
            self._tidy()
            raise self._error(b"ERR Error compiling script (new function): " + value, kind)
        self._scripts[sha] = result
        return result

    def _load_library(self, sha: bytes, source: bytes) -> list[Any]:
        if len(self._libraries) >= CACHED:
            self._forget()
        value, kind, *_ = self._enter(self._sandbox[b"load_library"], (sha, source))
        if kind != _WRITTEN:
            self._tidy()
            doing = b"compiling function" if kind == _MALFORMED else b"registering functions"
            raise self._error(b"ERR Error %b: %b" % (doing, value), kind)
        self._libraries[sha] = {}
        return list(read_written(value))

    def _execute(self, function: Any, name: bytes, keys: list[bytes], argv: list[bytes]) -> Reply:
        args = keys + argv
        size = sum(map(len, args))
        if size > ARGUMENT_BYTES:
            raise LimitExceeded(f"ERR the script's arguments have more than {ARGUMENT_BYTES} bytes")
        size += VALUE_BYTES * len(args)
        if size > LONG_BYTES and not self._has_room(size):
            raise LuaOutOfMemory(_NO_MEMORY)
        if len(args) <= SHORT:
            result = self._enter(self._run_short, (function, len(keys), *args))
        else:
            result = self._enter(self._run, (function, self._table(keys), self._table(argv)))
        held = self._held
        self._held = None
        if self._log or self._used() > self._collects_above:
            self._tidy()
        if type(result) is not tuple:
            return OK if type(result) is float else result
        value, kind, *place = result
        if kind == _WRITTEN:
            return read_written(value)
        if kind == _PASSED:
            return held
        if any(place):
            where = place[0]
            if where.endswith(b":-1"):
                where = b"@" + self._place_of_return(self._failed)[:-2]
            value = b"%b script: %b, on %b." % (value, name, where)
        if kind == _FAILED:
            return error_of(value)
        raise self._error(value, kind)

    def _error(self, value: bytes, kind: int) -> BaseException:
        """Return the exception to raise for a result that is not a reply."""
        if kind != _STOPPED:
            return error_of(value)
        problem = self._problem
        self._problem = None
        self._log.clear()
        return problem or LuaOutOfMemory(_NO_MEMORY)

    def _place_of_return(self, name: bytes | None = None) -> bytes:
        """Guess the position of a failed tail call, `return f(...)`, for an error message.

        Lua keeps no line number for a tail call. So this method searches the script's text for the first tail
        call that mentions the command `name`, or else for the first tail call of all. The result looks like
        `user_script:3: `.
        """
        calls = _returned_calls(self._source)
        named = [call for call in calls if name and name.lower() in call[0].lower()]
        at = (named or calls)[0].start() if calls else 0
        return b"%b:%d: " % (self._chunk, self._source.count(b"\n", 0, at) + 1)

    def _enter(self, function: Any, args: tuple[Any, ...]) -> Any:
        try:
            return function(*args)
        except lua51.LuaError:  # the hook aborted the script while sandbox code was running
            if self._problem is None and self._used() < self._limit // 2:
                raise
            return b"", _STOPPED

    def _unpolled(self, name: bytes, *args: bytes) -> object:
        """Call a short function of the sandbox. The hook fires there too, and must not abort it."""
        caller = self._caller
        self._caller = None
        try:
            return self._sandbox[name](*args)
        finally:
            self._caller = caller

    def _tidy(self) -> None:
        """Write the log lines of a finished script, and collect garbage if there is much."""
        self._caller = None  # the script is over, so the hook must not poll any more
        if self._problem is not None:
            self._log.clear()  # the script may start again, and would log them twice
        for level, text in self._log:
            log.log(level, "script: %s", text.decode("utf-8", "backslashreplace"))
        self._log.clear()
        self._lua.set_max_memory(0)  # the script may have left none, and lupa must never be without memory
        try:
            if self._used() > self._collects_above:
                self._collect()
            if self._used() > self._limit // 2:
                self._forget()
                self._collect()
        finally:
            self._lua.set_max_memory(self._limit + min(SPARE_BYTES, self._limit // 2))

    def _collect(self) -> None:
        """Run Lua's garbage collector repeatedly, until it frees hardly any more memory.

        One pass is not enough, because each pass only halves Lua's concatenation buffer, its stack and its
        string table. Without this call, the garbage would keep its memory until later scripts trigger a
        collection.
        """
        self._unpolled(b"release")
        while True:
            before = self._used()
            self._collect_garbage()
            is_mostly_alive = self._used() > self._limit // 2  # a second pass over it would take long
            if is_mostly_alive or before - self._used() < GARBAGE_BYTES:
                break
        self._collects_above = min(2 * self._used() + GARBAGE_BYTES, self._limit // 2)

    def _forget(self) -> None:
        """Drop everything that scripts have left in the state. Libraries will be loaded again."""
        self._scripts.clear()
        self._libraries.clear()
        self._unpolled(b"forget")

    def _table(self, values: Any) -> Any:
        """Return a Lua table of a list or a dict. Strings whose hashes collide may take long."""
        many = type(values) is not dict and len(values) > PIECE
        return self._lua.table_from(self._polled(values) if many else values)

    def _polled(self, values: list[Any]) -> Iterator[Any]:
        for at in range(0, len(values), PIECE):
            self._caller.poll()
            yield from values[at : at + PIECE]

    # -- functions for the sandbox: arguments are strings, numbers and booleans; objects are rejected

    def _build(self, version: str) -> Any:
        """Run the files of the sandbox. Each adds to the table that they share."""
        major, minor, patch = map(int, version.split("."))
        host = {
            b"call": self._call,
            b"call_many": self._call_many,
            b"pass_held": self._pass_held,
            b"take_held": self._take_held,
            b"exceeded": self._exceeded,
            b"may": self._may,
            b"poll": self._poll,
            b"place_of_return": self._place_of_return,
            b"set_resp": partial(setattr, self, "_proto"),
            b"sha1": lambda text: hashlib.sha1(text, usedforsecurity=False).hexdigest().encode(),
            b"split_parameters": lambda text: split_parameters(text, self._poll),
            b"seed": lambda: randbits(32),
            b"log": self._add_line,
            b"bits": _bits,
            b"integer_bytes": _integer_bytes,
            b"bytes_integer": _bytes_integer,
            b"float_bytes": _float_bytes,
            b"bytes_float": lambda code, data: struct.unpack(code, data)[0],
            b"match_steps": MATCH_STEPS,
            b"script_bytes": SCRIPT_BYTES,
            b"version": version.encode(),
            b"version_number": major << 16 | minor << 8 | patch,
        }
        table = self._lua.table_from
        sandbox = table({b"host": table(host), b"limit_kb": MEMORY_BYTES >> 10, b"ours": table({})})
        for name in LUA_FILES:
            self._lua.compile(_source_of(name), name=f"={name}".encode())(sandbox)
            sandbox[b"ours"][f"={name}".encode()] = True
        return sandbox

    def _exceeded(self, limit: bytes) -> None:
        """Record why the sandbox is about to abort the script."""
        self._problem = self._problem or LimitExceeded(f"ERR {limit.decode()}, and nothing was done")

    def _call_many(self, table: Any) -> Any:
        try:
            if not self._has_room(0):
                return _ABORTED
            return (_BAD_ARGUMENT, 1) if table is None else self._call(*table.values())
        except MemoryError:
            return _ABORTED

    def _call(self, *values: Any) -> Any:
        """Run a command for `redis.call` or `redis.pcall`, and return its reply in a form for the sandbox.

        Integers, nulls and short strings are returned directly. Any other outcome is returned as a marker
        such as `_OK`, `_ERROR` or `_ABORTED`, followed by its data, if any. The sandbox must have checked
        that Lua has enough memory for a short reply.
        """
        args = []
        for value in values:
            if type(value) is bytes:
                args.append(value)
            elif type(value) is int:
                args.append(_DIGITS.get(value) or b"%d" % value)
            elif type(value) is float:
                args.append(format_float(value))
        if len(args) != len(values) or not args:
            return _BAD_ARGUMENT, len(values)
        try:
            try:
                reply = self._caller.call(args)
            except CommandError as error:
                self._failed = args[0]
                reply = error.as_reply()
            kind = type(reply)
            if (kind is bytes and len(reply) < LONG_BYTES) or (kind is int and reply.bit_length() < 53):
                return reply
            if reply is None:
                return False if self._proto == 2 else None
            if reply is OK:
                return _OK
            if kind is ByProtocol:  # it may be an error, which redis.call must raise
                reply = reply.value_for(self._proto)
            if self._proto == 2 and (row := short_array(reply)) is not None:
                return _ARRAY, *row
            size = room_for(reply)
            if not self._has_room(size):
                return _ABORTED  # Lua cannot report a failed allocation in lupa
            if isinstance(reply, ReplyError):
                return _ERROR, str(reply).encode("utf-8", "surrogateescape")
            if size >= LONG_BYTES and self._proto == 2:
                self._held = reply
                return _HELD
            return _LONG, self._to_lua(reply, self._proto)
        except BaseException as problem:
            if self._problem is None:  # else Lua reports the exception that a poll raised inside it
                self._problem = problem
            return _ABORTED

    def _pass_held(self) -> bool:
        """Make the reply for which `_call` has returned `_HELD` the script's reply, if that is possible."""
        try:
            self._held = as_returned(self._held)
        except TypeError:
            return False
        except BaseException as problem:
            self._problem = self._problem or problem
            return False
        return True

    def _take_held(self) -> Any:
        """Return the reply for which `_call` has returned `_HELD`, in a form for the sandbox."""
        reply = self._held
        self._held = None
        try:
            return _ABORTED if self._problem else (_LONG, self._to_lua(reply, 2))
        except BaseException as problem:
            self._problem = self._problem or problem
            return _ABORTED

    def _has_room(self, size: int) -> bool:
        """Return whether Lua has `size` free bytes. Collect its garbage if necessary."""
        if self._used() + size > self._limit:
            self._collect_garbage()
        return bool(self._used() + size <= self._limit)

    def _may(self, table: Any) -> Any:
        try:
            args = table and [x if type(x) is bytes else format_float(x) for x in table.values()]
            return self._caller.may(args) if args else _BAD_ARGUMENT
        except CommandError as error:
            return str(error).encode()
        except BaseException as problem:
            self._problem = problem
            return _ABORTED

    def _poll(self) -> bool:
        """Return whether the script must be aborted."""
        try:
            if self._caller is not None:
                self._caller.poll()
        except BaseException as problem:
            self._problem = problem
            return True
        return False

    def _add_line(self, level: int, text: bytes) -> None:
        if len(self._log) < LOG_LINES:
            self._log.append((_LEVELS[level], text))


def _abort_on_panic(runtime: Any) -> None:
    """Make a Lua panic abort the process with SIGABRT, instead of calling exit(1).

    Lua panics if it runs out of memory in an unprotected call by lupa. After SIGABRT, the node prints a
    traceback of the crash, whereas an exit would look like an ordinary shutdown.
    """
    thread = str(runtime.eval("tostring(coroutine.create(function() end))"))  # `thread: 0x…`, its address
    library = ctypes.PyDLL(lua51.__file__)
    abort = ctypes.CDLL(None).abort
    library.lua_atpanic.argtypes = (ctypes.c_void_p, ctypes.c_void_p)
    library.lua_atpanic(int(thread.strip("b'").split()[1], 16), ctypes.cast(abort, ctypes.c_void_p))


@lru_cache(4)  # a script may need them for each of its errors
def _returned_calls(source: bytes) -> list[re.Match[bytes]]:
    return list(islice(_returned_call.finditer(source), 1_000))


def _no_attribute(obj: object, name: object, is_setting: bool) -> object:
    raise AttributeError("not for scripts")


def _signed(word: int) -> int:
    return (word + 2**31) % 2**32 - 2**31


_BITS: Final[dict[bytes, Callable[..., int]]] = {
    b"arshift": lambda word, by, *_: _signed(word) >> by % 32,
    b"band": lambda word, other=-1: word & other,
    b"bnot": lambda word, *_: ~word,
    b"bor": lambda word, other=0: word | other,
    b"bswap": lambda word, *_: int.from_bytes(word.to_bytes(4, "little"), "big"),
    b"bxor": lambda word, other=0: word ^ other,
    b"lshift": lambda word, by, *_: word << by % 32,
    b"rol": lambda word, by, *_: word << by % 32 | word >> -by % 32,
    b"ror": lambda word, by, *_: word >> by % 32 | word << -by % 32,
    b"rshift": lambda word, by, *_: word >> by % 32,
    b"tobit": lambda word, *_: word,
}


def _bits(name: bytes, *numbers: float) -> int | bytes:
    """Return the result of a function of LuaJIT's BitOp (https://bitop.luajit.org/semantics.html)."""
    # BitOp adds 2^52 + 2^51. Then the lowest 4 bytes of the double are the number's lowest 32 bits.
    words = [int.from_bytes(struct.pack("<d", x + 1.5 * 2**52)[:4], "little") for x in numbers]
    if name != b"tohex":
        return _signed(_BITS[name](*words))
    digits = _signed(words[1]) if len(words) > 1 else 8
    text = b"%08x" % words[0] if digits >= 0 else b"%08X" % words[0]
    return text[8 - min(abs(digits), 8) :]


def _integer_bytes(number: float, size: int, is_little: bool) -> bytes:
    """Return the lowest bytes of C's 64-bit integer. Bytes above its 64 bits are 0."""
    # C leaves the conversion of other numbers undefined. These are the results on x86.
    if -(2**63) <= number < 2**64:
        whole = int(number)
    elif number > 0:
        whole = 0
    else:
        whole = 2**63
    data = (whole % 2**64).to_bytes(max(size, 8), "little")[:size]
    return data if is_little else data[::-1]


def _bytes_integer(data: bytes, is_little: bool, is_signed: bool) -> float:
    """Return the integer in the lowest 8 bytes."""
    return float(int.from_bytes(data[:8] if is_little else data[-8:][::-1], "little", signed=is_signed))


def _float_bytes(code: bytes, number: float) -> bytes:
    """Encode a number as a float or a double, with the `struct` format `code`, such as `<f`.

    A number that is too large for a float becomes infinite, as in C.
    """
    return struct.pack(code, ctypes.c_float(number).value if code.endswith(b"f") else number)


@cache
def _source_of(name: str) -> bytes:
    """Return one of `LUA_FILES`. It is read only once, because an upgrade replaces it while the node runs."""
    return (LUA_DIRECTORY / f"{name}.lua").read_bytes()
