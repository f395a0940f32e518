"""I/O thread: runs work that waits for a disk in order, outside the event loop."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable

Done = Callable[[BaseException | None], None]


class IoThread:
    """Thread with a work queue.

    LMDB's write transactions belong to the thread that began them. So one such thread does all writes of one
    environment.

    A node makes these threads when it starts. If a new thread gets no memory for its first frame,
    `Thread.start` never returns, so starting one on demand could stop the event loop of a full node for good.
    """

    def __init__(self, name: str) -> None:
        self._orders: queue.SimpleQueue[tuple[Callable[[], object], Done] | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def do(self, work: Callable[[], object], done: Done) -> None:
        """Queue `work`. `done` is then called in this thread, with the exception or None."""
        self._orders.put((work, done))

    def _run(self) -> None:
        while (order := self._orders.get()) is not None:
            work, done = order
            try:
                work()
            except BaseException as error:
                done(error)
            else:
                done(None)
            del order, work, done  # they may hold much memory

    def close(self) -> None:
        """Finish the queued work, then stop the thread."""
        self._orders.put(None)
        self._thread.join()
