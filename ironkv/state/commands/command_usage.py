"""Command statistics: calls, rejected calls, failures and latencies of one command on this node."""

from ironkv.histogram import SMALL, Histogram, bucket_of


class CommandUsage(Histogram):
    """Histogram of microseconds per call, with counters."""

    __slots__ = ("failed", "ns", "rejected", "shared", "unfinished")

    def __init__(self) -> None:
        super().__init__()
        self.ns = 0
        """Nanoseconds of all calls. They replace `total`, which stays 0."""
        self.rejected = 0
        """Calls that were rejected before they ran: wrong arguments, not the leader, no disk space."""
        self.failed = 0
        """Calls that ran and replied with an error."""
        self.shared = 0
        """Calls that were not timed one by one: each got an equal share of the time of its batch."""
        self.unfinished = 0
        """Attempts of blocked calls that found nothing. They are timed, but a call counts when it returns."""

    def took(self, ns: int, calls: int = 1) -> None:
        """Add `calls` calls that took `ns` nanoseconds together."""
        self.ns += ns
        us = ns // (1000 * calls)
        self.counts[SMALL[us] if us < 1024 else bucket_of(us)] += calls

    def share(self, ns: int, calls: int) -> None:
        """Add `calls` calls that took `ns` nanoseconds together, among other calls of a batch."""
        self.shared += calls
        self.took(ns, calls)

    def clear(self) -> None:
        super().clear()
        self.ns = self.rejected = self.failed = self.shared = self.unfinished = 0
