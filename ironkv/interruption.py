"""Interruption: aborts a read from a signal handler, at a point where that cannot leave anything half done.

Python runs a signal handler between any two bytecode instructions of the interrupted code, and an exception
that the handler raises continues from there. But reads do change things: access times, tracked keys, the
index of a list, and within an entry also the form of a value and the slots that a snapshot still needs. An
exception amid such a change would corrupt the node. So code is not interrupted unless it is known to change
only its own variables:

    the handlers of commands, which reach the state only through `keyspace`
    the encoders of replies and of DUMP payloads, and a few modules that only compute
    functions with the mark `interruptible`

Any other function finishes first, together with all that it calls, and the exception is raised when it
returns. A missing mark therefore delays the abort of a read, but never corrupts the state.
`tests/server/test_interruption.py` finds both a missing mark and a wrong one.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import CodeType, FrameType
from typing import Any, Final, TypeVar

from ironkv.modules.registry import MODULES

F = TypeVar("F", bound=Callable[..., Any])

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


def interruptible(function: F) -> F:
    """Mark a function that may be aborted at any point, because it changes nothing that lasts.

    The mark includes its comprehensions and inner functions, but not the functions that it calls.
    """
    codes = [function.__code__]
    while codes:
        code = codes.pop()
        _marked.add(code)
        codes += [each for each in code.co_consts if isinstance(each, CodeType)]
    return function


def runs_reads(function: F) -> F:
    """Mark a function that calls the handlers of reads. An interruption never reaches beyond such a function.

    The function must expect the exception from each of its direct calls of interruptible code. Its other
    calls, and its own statements, are never interrupted. The mark costs a read nothing, unlike a wrapper.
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
    """Return the frame that must return before the running read can be aborted, or None if there is none.

    `frame` is the innermost frame of the stack. The result is the outermost frame within the read that is not
    interruptible. It is the reader itself while that runs its own statements.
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
    """Raise `error` in the running read: now, or as soon as the code that must finish has returned.

    `frame` is the frame that a signal has interrupted. Nothing happens unless the reader has called
    interruptible code: a command that has taken effect must not get an error. `error` must not be an
    Exception, because handlers catch some of those.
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
