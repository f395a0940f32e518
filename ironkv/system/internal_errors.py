"""Internal errors: unexpected exceptions that a node or a proxy survives, and that call for a restart.

Suppose that the timer which refills the scripts' time budget raises an exception. The data is intact, so the
node keeps serving, but no script ever runs again. Nobody can tell what an exception has left half done. So
the process remembers its first internal error, and the health checks report that error until an operator
restarts the process (design/faults-of-a-node.md).
"""

import asyncio
import contextlib
import logging
import re
import threading
import traceback
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from types import FrameType
from typing import Any, Final, NamedTuple

log = logging.getLogger(__name__)

LOG_EVERY_S: Final = 10.0
"""Minimum seconds between two log records for the same work, which may fail ten times a second."""
NAME_MAX: Final = 100
"""Maximum characters of the name of a function or an exception in `InternalErrors.first`."""

Report = Callable[[object, Exception], None]
"""Receives the function that has failed, or None if it is not known, and the exception."""


class InternalErrors:
    """The internal errors of one process."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        """`now_s` returns the monotonic time in seconds."""
        self._now_s = now_s
        self.count = 0
        """Number of errors since the start of the process."""
        self.first = ""
        """Work and exception of the first error, such as `Budget._renew (KeyError)`; empty before that.

        The exception's text is left out, because it may quote a key or a value.
        """
        self._logged_at_s: dict[str, float] = {}

    def add(self, work: object, error: Exception) -> None:
        """Count an error, and log its traceback unless the same work has just been logged (a `Report`)."""
        name = _plain(_name_of(work, error))
        self.count += 1
        self.first = self.first or f"{name} ({_plain(type(error).__name__)})"
        now_s = self._now_s()
        if name not in self._logged_at_s or now_s - self._logged_at_s[name] >= LOG_EVERY_S:
            self._logged_at_s[name] = now_s
            log.error(
                "internal error in %s. This process keeps serving, but a part of it may have stopped. "
                "Restart it, and report this as a bug",
                name,
                exc_info=error,
            )


def _name_of(work: object, error: Exception) -> str:
    """Return the name of a function, or else that of the outermost function in the error's traceback."""
    while isinstance(work, partial):
        work = work.func
    name = getattr(work, "__qualname__", "")
    if not name:
        name = next((frame.f_code.co_qualname for frame in _frames_of("ironkv", error)), "unknown")
    return name.partition(".<locals>")[0]


def _frames_of(package: str, error: Exception) -> Iterator[FrameType]:
    """Yield the frames of an error's traceback that belong to a package, the outermost first."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__", "").startswith(f"{package}."):
            yield frame


def _plain(name: str) -> str:
    """Make a name fit for a field of INFO, for a proxy's report and for a label of Prometheus."""
    return re.sub(r"[^\w.]", "", name, flags=re.ASCII)[:NAME_MAX]


class HarmlessException(NamedTuple):
    """A kind of exception that reaches the event loop, but ends no more than one connection."""

    matches: Callable[[Exception, dict[str, Any]], bool]
    """Gets the exception, and the context with which the event loop reports it."""
    is_logged: bool


def _is_failed_socket(error: Exception, context: dict[str, Any]) -> bool:
    """Recognize a socket that has failed, which any client can cause."""
    return isinstance(error, OSError) and "transport" in context


def _is_malformed_request(error: Exception, context: dict[str, Any]) -> bool:
    """Recognize what aiohttp lets escape for some malformed requests, such as the target `http://[`."""
    return any(_frames_of("aiohttp", error))


def _is_cancelled_handshake(error: Exception, context: dict[str, Any]) -> bool:
    """Recognize an attempt to connect that has ended during its TLS handshake.

    If the attempt is cancelled, for example by its timeout after a stall, uvloop closes the socket. If the
    server's answer has just arrived, uvloop then still tries to send the end of the handshake. The same
    exception from IronKV's own code is a bug.
    """
    is_closed = isinstance(error, RuntimeError) and "the handler is closed" in str(error)
    return is_closed and not any(_frames_of("ironkv", error))


HARMLESS: Final = (
    HarmlessException(_is_failed_socket, is_logged=True),
    HarmlessException(_is_malformed_request, is_logged=True),
    HarmlessException(_is_cancelled_handshake, is_logged=False),
)
"""All exceptions that are no internal errors, and so call for no restart."""


def report_errors_of_loop(loop: asyncio.AbstractEventLoop, report: Report) -> None:
    """Pass on the exceptions that an event loop would only log: those of callbacks, protocols and tasks."""

    def handle(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if not isinstance(error, Exception):
            loop.default_exception_handler(context)
        elif (harmless := next((each for each in HARMLESS if each.matches(error, context)), None)) is None:
            report(None, error)
        elif harmless.is_logged:
            loop.default_exception_handler(context)

    loop.set_exception_handler(handle)


@contextlib.contextmanager
def reporting_uncaught_errors(report: Report) -> Iterator[None]:
    """During the block, pass on all exceptions that reach the running event loop, or that end a thread."""
    loop = asyncio.get_running_loop()
    former_handler = loop.get_exception_handler()
    former_hook = threading.excepthook

    def hook(failure: threading.ExceptHookArgs) -> None:
        if isinstance(failure.exc_value, Exception):
            report(None, failure.exc_value)
        else:
            former_hook(failure)

    report_errors_of_loop(loop, report)
    threading.excepthook = hook
    try:
        yield
    finally:
        threading.excepthook = former_hook
        loop.set_exception_handler(former_handler)


def start_task(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start a task whose result nobody awaits, and pass its exception to the running event loop.

    asyncio itself reports the exception only when the task is freed, which never happens while an attribute
    refers to the task. As with `asyncio.create_task`, the caller must keep the task alive.
    """
    task = asyncio.create_task(work)
    task.add_done_callback(_pass_on_exception)
    return task


def _pass_on_exception(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler({"message": "a task has failed", "exception": error})
