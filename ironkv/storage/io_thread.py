"""I/O thread: runs work that waits for a disk in order, outside the event loop."""

import queue
import threading
from collections.abc import Callable

import lmdb

from ironkv.errors import FatalError, FatalInternalError, IronKVError

Done = Callable[[BaseException | None], None]


def is_disk_error(error: BaseException) -> bool:
    """Return whether work on a disk has failed because of the disk or its files, and not because of a bug."""
    return isinstance(error, OSError | lmdb.Error | IronKVError)


def fatal_error_for(error: BaseException, action: str) -> FatalError:
    """Return the error with which a node exits after work on its disk has raised `error`.

    `action` says what has failed, such as "writing to the journal". Unless `is_disk_error`, the result is a
    FatalInternalError, because a restart can cure a MemoryError, for example.
    """
    if isinstance(error, FatalError):
        return error
    if is_disk_error(error):
        fault = FatalError(f"{action} has failed: {error!r}. Check the disk before starting again")
    else:
        fault = FatalInternalError(f"{action} has failed: {error!r}. Start the node again")
    fault.__cause__ = error
    return fault


class IoThread:
    """A thread that runs queued functions one after another.

    An LMDB write transaction is bound to the thread that began it, so one such thread does all writes to one
    database.

    Create these threads when the node starts, and not on demand. If memory is exhausted, `Thread.start` may
    never return, which would block the event loop forever.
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
