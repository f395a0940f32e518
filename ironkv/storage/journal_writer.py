"""Runs the writes to the journal (the Raft log on disk) in the background, so the event loop keeps running.

The journal consists of an LMDB database, and a write-ahead log for small writes. See `storage.journal`.
"""

import asyncio
import logging
import queue
import threading
from collections.abc import Callable, Iterator
from typing import Final

from ironkv.histogram import Histogram
from ironkv.raft.messages import Persist
from ironkv.storage.async_write import AsyncWriter
from ironkv.storage.io_thread import Done
from ironkv.storage.journal import DiskFull, Journal

log = logging.getLogger(__name__)


class JournalWriter:
    """Writes to a journal in the background, one write at a time.

    A dedicated thread does the writes. After `attach_loop`, small writes bypass that thread, and use the
    kernel's asynchronous I/O instead.

    If the disk is full, the writer retries the same write until there is space. The node acknowledges nothing
    in that time, and a leader tries to transfer its leadership.
    """

    IDLE_S: Final = 0.02
    """Seconds without a write after which old entries are removed in separate transactions."""

    RETRY_S: Final = 0.25

    UNWAITED: Final = 8
    """Number of writes for which `has_written` returns immediately, after the disk was too slow once."""

    def __init__(self, journal: Journal, failed: Callable[[BaseException], None]) -> None:
        """Start the thread, which calls `failed` if old entries cannot be removed."""
        self._journal = journal
        self._failed = failed
        self.took = Histogram()
        """Durations of writes in µs, fsync included."""
        self.full = False
        """Whether a write is waiting for disk space."""
        self._pause_s = self.IDLE_S
        self._releases_tail = False
        self._closing = threading.Event()
        self._writing = threading.Lock()
        """Held during each write, by this thread or by the event loop."""
        self._async: AsyncWriter | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._unwaited = 0
        """Number of further writes for which `has_written` does not wait."""
        self._started: tuple[Persist, Done] | None = None
        """Asynchronous write in progress, and its `done`."""
        self._orders: queue.SimpleQueue[tuple[Persist, Done] | bool] = queue.SimpleQueue()
        """The thread's queue. An item is a write, True to check for cleanup work, or False to exit."""
        self._thread = threading.Thread(target=self._work, name="journal", daemon=True)
        self._thread.start()

    def trim_to(self, index: int) -> None:
        """Call `Journal.trim_to` and wake the thread, which otherwise sleeps until the next write."""
        trimming = self._journal.trimming
        self._journal.trim_to(index)
        if self._journal.trimming and not trimming:
            self._orders.put(True)

    def release_tail(self) -> None:
        """Free memory by moving the entries of the write-ahead log to LMDB, in the background."""
        if self._journal.writes:  # J8
            self._releases_tail = True
            self._orders.put(True)

    def between_writes(self, steps: Iterator[None]) -> Iterator[None]:
        """Run the generator `steps` in the calling thread, so that no step overlaps with a journal write.

        Each step holds the writer's lock, and this method yields after each step. If a write keeps the lock
        for 20 ms (`IDLE_S`), this method yields without having run a step, so that the caller is not blocked
        for long.
        """
        while True:
            # The lock may be held for long: a write waits with it while the disk is full.
            if self._writing.acquire(timeout=self.IDLE_S):
                try:
                    next(steps)
                except StopIteration:
                    return
                finally:
                    self._writing.release()
            yield

    def attach_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Do small writes asynchronously in this running event loop, if the system supports it."""
        self._loop = loop

    def write(self, persist: Persist, done: Done) -> None:
        """Start a write, and call `done` when it has completed: with None, or with the exception.

        `done` may be called on the event loop or in the writer's thread.
        """
        if self._loop is not None and self._writing.acquire(blocking=False):
            if self._start(persist, self._loop):
                self._started = persist, done
                return
            self._writing.release()
        self._orders.put((persist, done))

    def _start(self, persist: Persist, loop: asyncio.AbstractEventLoop) -> bool:
        """Start an asynchronous write. Return False if the thread must do it."""
        journal = self._journal
        try:
            if self._async is None:
                self._async = journal.async_writer()
                if self._async is None:
                    return False
                loop.add_reader(self._async.eventfd, self._signalled)
            return journal.start(persist, self._async)
        except OSError as error:
            log.info(
                "asynchronous disk writes are not available, so a thread writes the journal (the Raft log "
                "on disk): %s. Writes are just as durable",
                error,
            )
            self._stop_async()
            return False

    def has_written(self) -> bool:
        """Wait up to 2 ms for the asynchronous write in progress, and return whether it is now durable.

        On a fast disk, this short wait is cheaper than another iteration of the event loop. If the result is
        True, the write's `done` callback is not called. If it is False, `done` is called later as usual.
        Raises FatalError if the write has failed.
        """
        writer = self._async
        if writer is None or self._started is None:
            return False
        if self._unwaited:
            self._unwaited -= 1
            return False
        if not writer.has_ended(wait=True):
            self._unwaited = self.UNWAITED
            return False
        writer.clear()
        return self._finish(writer, self._started)

    def _signalled(self) -> None:
        """Handle a signal of the kernel. It may be late, and belong to the write before this one."""
        if self._async is None:
            return
        self._async.clear()  # first, so that no later signal is lost
        if self._started is not None and self._async.has_ended(wait=False):
            self._end()

    def _end(self) -> None:
        """Wait for the asynchronous write to complete, if there is one."""
        if self._async is None or self._started is None:
            return
        _, done = self._started
        failure: BaseException | None = None
        try:
            if not self._finish(self._async, self._started):
                return
        except BaseException as error:
            failure = error
        done(failure)

    def _finish(self, writer: AsyncWriter, order: tuple[Persist, Done]) -> bool:
        """Finish the asynchronous write. Return False if the thread must repeat it. Raises FatalError."""
        self._started = None
        try:
            self._journal.end(writer)
        except DiskFull:
            self._orders.put(order)  # the thread repeats it until there is space
            return False
        finally:
            self._writing.release()
        self.took.add(int(1000 * self._journal.last_write_ms))
        return True

    def _stop_async(self) -> None:
        if self._async is not None:
            if self._loop is not None:
                self._loop.remove_reader(self._async.eventfd)
            self._async.close()
        self._async = self._loop = None

    def _work(self) -> None:
        journal = self._journal
        while True:
            try:
                order = self._orders.get(timeout=self._pause_s if journal.trimming else None)
            except queue.Empty:
                self._trim()
                continue
            if order is False:
                return
            if order is True:
                if self._releases_tail:
                    self._releases_tail = False
                    self._trim()
                continue
            persist, done = order
            try:
                with self._writing:
                    self._write(persist)
            except BaseException as error:
                done(error)
            else:
                done(None)
            del order, persist, done  # a large entry would count as data until this thread's next write

    def _write(self, persist: Persist) -> None:
        while True:
            try:
                self._journal.write(persist)
            except DiskFull as full:
                if not self.full:
                    log.error("%s", full)
                self.full = True
                if self._closing.wait(self.RETRY_S):
                    raise
            else:
                self.took.add(int(1000 * self._journal.last_write_ms))
                if self.full:
                    log.info("the disk has space again: the journal continues to store writes")
                self.full = False
                return

    def _trim(self) -> None:
        try:
            with self._writing:
                self._journal.trim()
            self._pause_s = self.IDLE_S
        except DiskFull:
            self._pause_s = self.RETRY_S
        except BaseException as error:
            self._failed(error)
            self._closing.wait()

    def close(self) -> None:
        """Finish queued writes if there is space, then stop the thread. May be called more than once."""
        self._end()
        self._stop_async()
        self._closing.set()
        self._orders.put(False)
        self._thread.join()
