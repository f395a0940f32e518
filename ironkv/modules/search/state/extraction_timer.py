"""Extraction timer: aborts the extraction of a document that has taken too much CPU time.

Every node extracts the values of each document for each index, and does so again after each start. Limits
bound the work that can be counted, and a document beyond them is left out on every node. This timer is
for the work that no count has foreseen. Its verdict may differ between nodes, so it must not decide about one
document: two replicas would then give different results. It breaks the whole index on this node instead.

The timer costs nothing while extraction is fast, because only the busy signal looks at it
(`node.busy_signal`). It counts the CPU time of the thread, so a pause of the process or a crowded
machine breaks no index. An extraction changes only its own variables, and may be aborted at any point.
"""

from __future__ import annotations

from collections.abc import Callable
from types import FrameType
from typing import Final, TypeVar

T = TypeVar("T")

LIMIT_S: Final = 3.0
"""Seconds of CPU time for one document in one index. The counted limits allow about one second."""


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

    def run(self, extract: Callable[..., T], document: object) -> T:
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
