"""CPU time limit for extracting the indexed values from one document.

Every node extracts each document for each index, and again after each restart, so one pathological document
could stall them all. Limits on size and on the number of words reject most such documents, identically on
every node. This timer catches what those limits miss. It may fire on one node but not on another, so skipping
just that document would make replicas return different results. A timeout therefore marks the whole index as
broken on this node, and its queries fail.

The timer costs nothing in the normal case, because it is only checked by the signal handler that runs when
the event loop is blocked (`node.busy_signal`). It measures the thread's CPU time, so a paused process or an
overloaded machine does not trigger it. Extraction has no side effects, so it can be aborted at any point.
"""

from collections.abc import Callable
from types import FrameType
from typing import Final

LIMIT_S: Final = 3.0
"""Seconds of CPU time for one document in one index. A document within the size limits needs about one."""


class ExtractionOverrun(Exception):
    """The extraction of one document was aborted because it took too long."""

    def __init__(self) -> None:
        super().__init__(f"took more than {LIMIT_S:g} s")


class ExtractionTimer:
    """Time of the running extraction of one index."""

    __slots__ = ("_first_seen_s",)

    def __init__(self) -> None:
        self._first_seen_s: float | None = None
        """CPU time at the first signal that has met the running extraction."""

    def run[T](self, extract: Callable[..., T], document: object) -> T:
        """Return the result of `extract` for a document. Raises ExtractionOverrun."""
        self._first_seen_s = None
        return extract(document)

    def check(self, cpu_s: float) -> None:
        """Raise ExtractionOverrun if the time is up. `cpu_s` is the thread's CPU time in seconds."""
        if self._first_seen_s is None:
            self._first_seen_s = cpu_s
        elif cpu_s - self._first_seen_s >= LIMIT_S:
            raise ExtractionOverrun


def running_timer(frame: FrameType) -> ExtractionTimer | None:
    """Return the timer of the extraction within which a frame runs, or None."""
    # `run` itself does not count: at its first statement, the timer still has the previous document's time.
    caller = frame.f_back
    while caller is not None and caller.f_code is not ExtractionTimer.run.__code__:
        caller = caller.f_back
    return None if caller is None else caller.f_locals["self"]
