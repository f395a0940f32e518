"""The threads of journal and snapshots: work finishes after a delay and is reported after a second delay.

A crash between the two leaves the work on the disk, but unreported.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from ironkv.histogram import Histogram
from ironkv.raft.messages import Persist
from ironkv.storage.io_thread import Done
from ironkv.storage.journal import DiskFull, Journal

if TYPE_CHECKING:
    from tests.sim.whole.computer import Computer

TRIM_MS = 20.0
RETRY_MS = 250.0
REPORT_MS = 0.05


class Thread:
    """A thread that does its work in order."""

    def __init__(self, computer: Computer) -> None:
        self._computer = computer
        self._orders: deque[tuple[Callable[[], object], Done]] = deque()
        self._busy = False

    def put(self, work: Callable[[], object], done: Done) -> None:
        self._orders.append((work, done))
        if not self._busy:
            self._next()

    def _next(self) -> None:
        self._busy = bool(self._orders)
        if self._busy:
            self._computer.on_disk(self._computer.disk_delay(), self._do)

    def _do(self) -> None:
        if not self._orders:  # `has_written` was faster
            self._busy = False
            return
        work, done = self._orders[0]
        error: BaseException | None = None
        try:
            work()
        except DiskFull as full:
            if self._wait_for_room(full):
                self._computer.on_disk(RETRY_MS, self._do)
                return
            error = full
        except Exception as failed:
            error = failed
        self._orders.popleft()
        # `done` passes the result to the event loop, which handles it later. So it may be called here.
        self._computer.on_disk(self._computer.report_delay(), lambda: done(error))
        self._next()

    def _wait_for_room(self, full: DiskFull) -> bool:
        return False


class Worker(Thread):
    """Replacement for `storage.io_thread.IoThread`."""

    def do(self, work: Callable[[], object], done: Done) -> None:
        self.put(work, done)

    def close(self) -> None:
        pass


class Writer(Thread):
    """Replacement for `storage.journal_writer.JournalWriter`: the same decisions without the thread."""

    def __init__(self, computer: Computer, journal: Journal, failed: Callable[[BaseException], None]) -> None:
        super().__init__(computer)
        self._journal = journal
        self._failed = failed
        self._trimming = False
        self.full = False
        self.took = Histogram()

    def write(self, persist: Persist, done: Done) -> None:
        self._computer.cluster.checks.writes(self._computer, persist)
        self.put(lambda: self._write(persist), done)

    def has_written(self) -> bool:
        """Complete the write in progress at once, or leave it to the thread, at random."""
        if len(self._orders) != 1 or not self._computer.disk_is_fast():
            return False
        work, _ = self._orders[0]
        try:
            work()
        except DiskFull:
            return False
        self._orders.clear()
        return True

    def _write(self, persist: Persist) -> None:
        self._journal.write(persist)
        self.full = False

    def _wait_for_room(self, full: DiskFull) -> bool:
        self.full = True
        return True

    def trim_to(self, index: int) -> None:
        self._journal.trim_to(index)
        if self._journal.trimming and not self._trimming:
            self._trimming = True
            self._computer.on_disk(TRIM_MS, self._trim)

    def between_writes(self, steps: Iterator[None]) -> Iterator[None]:
        return steps  # a simulated write takes no time

    def release_tail(self) -> None:
        if self._journal.writes and not self._trimming:
            self._trimming = True
            self._computer.on_disk(TRIM_MS, self._trim)

    def _trim(self) -> None:
        wait = TRIM_MS
        if not self._busy:
            try:
                self._journal.trim()
            except DiskFull:
                wait = RETRY_MS
            except Exception as error:
                self._failed(error)
                return
        self._trimming = self._journal.trimming
        if self._trimming:
            self._computer.on_disk(wait, self._trim)

    def close(self) -> None:
        pass
