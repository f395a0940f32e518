"""Scheduler: runs a node's callbacks on the event loop, and decides what an exception in them means.

There are two kinds of work (design/faults-of-a-node.md):

    guarded     Work that applies entries, drives the Raft core or writes to the disk. After an exception, the
                state in memory may be inconsistent, so the process exits, and its supervisor restarts it.
    contained   All other work, which can only change the replicated state by submitting writes to the log.
                After an exception, the node keeps serving, and asks for a restart (`system.internal_errors`).

Only the package `replication` runs guarded work. A `FatalError` makes the process exit in both cases.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, NoReturn

from ironkv import exit_status
from ironkv.errors import FatalError, FatalInternalError
from ironkv.storage.io_thread import IoThread
from ironkv.system import clock
from ironkv.system.internal_errors import InternalErrors

log = logging.getLogger(__name__)


class Scheduler:
    """Runs callbacks on the node's event loop, from `start` to `close`."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop
        self._thread = 0
        """Identifier of the event loop's thread."""
        self._script_thread: IoThread
        """Thread for long scripts. It always exists, because a new one cannot always be started."""
        self._closed = False
        self.internal_errors = InternalErrors(lambda: clock.boot_s())

    def start(self) -> None:
        """Use the running event loop."""
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._script_thread = IoThread("scripts")

    def close(self) -> None:
        """Drop guarded and contained work from now on: it must not meet a closed journal."""
        self._closed = True

    def monotonic_ms(self) -> float:
        return clock.boot_ms()

    def wall_ms(self) -> float:
        return clock.wall_ms()

    def call_soon(self, work: Callable[[], None]) -> None:
        """Run contained work in the next iteration of the event loop."""
        self._loop.call_soon(self.contain, work)

    def call_later(self, delay_s: float, work: Callable[[], None]) -> asyncio.TimerHandle:
        """Run contained work on the event loop after `delay_s`."""
        return self._loop.call_later(delay_s, self.contain, work)

    def call_from_thread(self, work: Callable[..., None], *arguments: Any) -> None:
        """Run contained work on the event loop soon. Safe to call from any thread."""
        self._loop.call_soon_threadsafe(self.contain, work, *arguments)

    def run_soon(self, work: Callable[[], None]) -> None:
        """Run guarded work in the next iteration of the event loop."""
        self._loop.call_soon(self.guard, work)

    def run_later(self, delay_ms: float, work: Callable[[], None]) -> asyncio.TimerHandle:
        """Run guarded work on the event loop after `delay_ms`."""
        return self._loop.call_later(delay_ms / 1000.0, self.guard, work)

    def run_from_thread(self, work: Callable[..., None], *arguments: Any) -> None:
        """Run guarded work on the event loop soon. Safe to call from any thread."""
        self._loop.call_soon_threadsafe(self.guard, work, *arguments)

    def run(self, work: Callable[..., None], *arguments: Any) -> None:
        """Run guarded work: now on the event loop's thread, else on the event loop soon."""
        if threading.get_ident() == self._thread:
            self.guard(work, *arguments)
        else:
            self.run_from_thread(work, *arguments)

    def run_in_thread[T](self, work: Callable[[], T], done: Callable[[T], None]) -> None:
        """Run `work`, a long script, in its thread. Then pass the result to `done` on the event loop."""

        def run() -> None:
            result = work()
            self.run_from_thread(lambda: done(result))

        def fail(error: BaseException) -> NoReturn:
            raise error

        def end(error: BaseException | None) -> None:
            if error is not None:  # without a result, the node would never apply another entry
                self.run_from_thread(fail, error)

        self._script_thread.do(run, end)

    def run_on_loop[T](self, work: Callable[[], T]) -> T:
        """Run `work` on the event loop from any thread. Return its result, or raise its exception."""
        if threading.current_thread() is threading.main_thread():
            return work()
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(work())
            except Exception as error:
                future.set_exception(error)

        self._loop.call_soon_threadsafe(run)
        return future.result()

    def guard(self, work: Callable[..., None], *arguments: Any) -> None:
        """Run work that touches the replicated state. Any exception makes the process exit."""
        if self._closed:
            return
        try:
            work(*arguments)
        except FatalError as fault:
            self.fail(fault)
        except Exception as error:
            crash = FatalInternalError(
                f"internal error: {error!r}. The node exits, because its state in memory may be "
                "inconsistent. Its data directory is intact. Start the node again, and report this as a bug, "
                "with the node's log"
            )
            crash.__cause__ = error
            self.fail(crash)

    def contain(self, work: Callable[..., None], *arguments: Any) -> None:
        """Run work that cannot damage the replicated state. Report an exception, and keep running."""
        if self._closed:
            return
        try:
            work(*arguments)
        except Exception as error:
            self.report(work, error)

    def report(self, work: object, error: Exception) -> None:
        """Record that the function `work` has raised an exception. A FatalError still causes an exit."""
        if isinstance(error, FatalError):
            self.fail(error)
        self.internal_errors.add(work, error)

    def fail(self, fault: FatalError) -> NoReturn:
        """Log the error, and exit immediately: with status 75 for a FatalInternalError, and otherwise 70.

        There is no graceful shutdown, because the node must not send any vote, acknowledgement, reply or
        heartbeat after a fatal error.
        """
        if isinstance(fault, FatalInternalError):
            log.critical("%s", fault, exc_info=fault)
            status = exit_status.TEMPORARY_FAILURE
        else:
            log.critical("%s", fault)
            status = exit_status.FATAL_ERROR
        logging.shutdown()
        os._exit(status)
