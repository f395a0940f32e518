"""Interruption: lets a signal handler abort a slow read command without corrupting the node's data.

A read such as KEYS can block the event loop for too long. A timer's signal handler then aborts the read by
raising an exception in it. Python runs a signal handler between any two bytecode instructions, so the
exception can appear anywhere. But even reads modify shared data, such as the access times of keys or the
table for client tracking, and an exception in the middle of such an update would corrupt the node. So the
exception is only raised in *interruptible* code, which is known to change nothing but its own variables:

    the handlers of commands, which modify shared data only by calling methods of the keyspace
    the encoders of replies and of DUMP payloads, and a few modules that only compute
    functions with the decorator `interruptible`

If the signal arrives in any other function, that function is allowed to finish, with everything that it
calls. The exception is raised when the function returns. So a forgotten decorator only delays the abort.
`tests/server/test_interruption.py` finds both missing and wrong decorators.

A *reader* is the function that calls a read command's handler and catches the exception. It is marked with
the decorator `runs_reads`.
"""

import sys
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any, Final

from ironkv.hooks.registry import MODULES

_MODULES: Final = {
    "ironkv.state.commands": True,
    "ironkv.state.commands.scripting": False,  # it changes the context of a script, and enters Lua
    "ironkv.state.types.bits": True,
    "ironkv.state.types.definitions": True,
    "ironkv.state.types.geohash": True,
    "ironkv.state.types.hyperloglog": True,
    "ironkv.state.types.portable_math": True,
    "ironkv.state.rdb": True,
    "ironkv.resp": True,
    "collections": True,
    "collections.abc": False,  # its methods may belong to any container
    "heapq": True,
    "re": True,
    **{f"{each.package}.{name}": may for each in MODULES for name, may in each.interruptible.items()},
}
"""Whether the code of a module or package may be interrupted. The longest matching name decides."""

_marked: Final[set[CodeType]] = set()
_readers: Final[set[CodeType]] = set()


def interruptible[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function that may safely be aborted at any point, because it changes no shared data.

    This also covers the function's comprehensions and inner functions, but not other functions that it calls.
    """
    codes = [function.__code__]
    while codes:
        code = codes.pop()
        _marked.add(code)
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
    return function


def runs_reads[F: Callable[..., Any]](function: F) -> F:
    """Decorate a function as a reader: one that calls the handlers of reads, and catches their abort.

    The function must be prepared for the exception wherever it directly calls interruptible code. The
    exception is never raised in the function's own statements, in its other calls, or in its callers. The
    decorator returns the function itself, so it adds no cost to a call.
    """
    _readers.add(function.__code__)
    return function


def is_interruptible(function: Callable[..., Any]) -> bool:
    """Return whether a function or a bound method may be interrupted, and so changes nothing."""
    return function.__code__ in _marked or _is_interruptible_module(function.__module__)


def reader_of(frame: FrameType | None) -> FrameType | None:
    """Return the innermost frame of a stack whose function `runs_reads`, or None if no read is running."""
    while frame is not None and frame.f_code not in _readers:
        frame = frame.f_back
    return frame


def unfinished_frame(frame: FrameType) -> FrameType | None:
    """Return the stack frame that must return before the running read can safely be aborted, or None.

    `frame` is the innermost frame of the stack. The result is the outermost frame between `frame` and the
    reader that is not interruptible. For example, if the reader has called a command's handler, and the
    handler has called `Database.find`, the result is the frame of `find`. None means that all these frames
    are interruptible, so the read can be aborted now. If `frame` is the reader's own frame, that frame is
    returned.
    """
    if frame.f_code in _readers:
        return frame
    unfinished = None
    each: FrameType | None = frame
    while each is not None and each.f_code not in _readers:
        if each.f_code not in _marked and not _is_interruptible_module(each.f_globals.get("__name__", "")):
            unfinished = each
        each = each.f_back
    return unfinished


def interrupt(frame: FrameType, error: type[BaseException]) -> None:
    """Abort the running read by raising `error` in it, either now or as soon as that is safe.

    `frame` is the stack frame that a signal has interrupted. Nothing happens if no read is running. Nothing
    happens either if the signal has interrupted the reader's own statements, or a function that the reader
    has called directly and that is not interruptible. Such code may already have changed shared data, and a
    command that has changed something must not be reported as aborted.

    `error` must derive from BaseException but not from Exception, so that no handler of a command catches it.
    """
    reader = reader_of(frame)
    if reader is None:
        return
    unfinished = unfinished_frame(frame)
    if unfinished is None:
        raise error
    if unfinished is reader or unfinished.f_back is reader:
        return

    def raise_at_return(current: FrameType, event: str, argument: object) -> None:
        if current is unfinished and event == "return":
            raise error  # Python then removes the profile function

    # Waiting for the next signal would not do: a read may spend nearly all its time in such functions.
    sys.setprofile(raise_at_return)


def _is_interruptible_module(name: str) -> bool:
    while name and name not in _MODULES:
        name = name.rpartition(".")[0]
    return _MODULES.get(name, False)
