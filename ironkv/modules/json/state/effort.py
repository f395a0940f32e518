"""Budget for the CPU time and memory of JSONPath evaluation, which is aborted if it exceeds the budget.

A short path can be very expensive. `$..*..*..*` selects each value of a deep document thousands of times, and
each additional `[0,0]` doubles the number of matches. The cost only shows when the path runs.

The budget applies to reads. It also applies to a write while the leader tries it out on a private copy of the
data, before logging it. A committed write is applied without a budget, so the limits here can change without
making replicas diverge.

The CPU time is estimated from the path and the document, and is not measured with a clock. That matters for
search indexes, which evaluate paths too: if a document is too expensive to index, it is so on every node.

To *open* an array or object means to scan its text in order to find its members.
"""

from typing import Final

from ironkv.errors import LimitExceeded

NO_LIMIT: Final = 1 << 62
WORK_FLOOR_NS: Final = 500_000_000
WORK_PER_BYTE_NS: Final = 2_000
"""Work that paths may always take, and what each byte of their documents adds to that."""
CALL_NS_MAX: Final = 250_000_000
"""Maximum estimated time of one call into C, during which no read can be aborted and no heartbeat is sent."""
RETAINED_FLOOR: Final = 32 << 20
RETAINED_PER_BYTE: Final = 4
"""Matches and reply may retain `RETAINED_FLOOR` bytes, plus `RETAINED_PER_BYTE` per byte of the documents."""
OPENED_FLOOR: Final = 32 << 20
OPENED_PER_BYTE: Final = 8
"""One path may open `OPENED_FLOOR` bytes, or `OPENED_PER_BYTE` times the document's size if that is more."""

SCAN_BYTE_NS: Final = 4
MEMBER_NS: Final = 150
"""Work to open a container: for each byte, and for each member."""
DECODE_BYTE_NS: Final = 15
"""Work to decode a byte of a value."""


class TooMuchEffort(LimitExceeded):
    """A path was aborted before it had found all its matches."""

    def __init__(self, resource: str, limit: str) -> None:
        super().__init__(f"ERR this JSON request needs too much {resource} ({limit}): use a narrower path")


def opened_max_for(document_bytes: int) -> int:
    """Return the bytes that one path may open in a document of this size."""
    return max(OPENED_FLOOR, OPENED_PER_BYTE * document_bytes)


class Effort:
    """What the paths of one request have needed so far. Without arguments, there is no limit."""

    __slots__ = ("opened_bytes", "opened_max", "retained_bytes", "retained_max", "work_max_ns", "work_ns")

    def __init__(
        self, work_max_ns: int = NO_LIMIT, retained_max: int = NO_LIMIT, opened_max: int = NO_LIMIT
    ) -> None:
        self.work_max_ns = work_max_ns
        self.retained_max = retained_max
        self.opened_max = opened_max
        self.work_ns = 0
        self.retained_bytes = 0
        """Memory of the matches and of the reply, which stays in use until the request is done."""
        self.opened_bytes = 0
        """Bytes of the containers that the present path has opened, each with all its contents."""

    @classmethod
    def limited(cls, document_bytes: int) -> Effort:
        """Return the meter for a request whose documents have so many bytes."""
        return cls(
            WORK_FLOOR_NS + WORK_PER_BYTE_NS * document_bytes,
            RETAINED_FLOOR + RETAINED_PER_BYTE * document_bytes,
            opened_max_for(document_bytes),
        )

    @property
    def is_limited(self) -> bool:
        """Whether there is a limit. Applying a write has none."""
        return self.work_max_ns != NO_LIMIT

    def spend(self, work_ns: int) -> None:
        """Count work before it is done. Raises TooMuchEffort."""
        self.work_ns += work_ns
        if self.work_ns > self.work_max_ns:
            raise TooMuchEffort("work", f"its paths may take {self.work_max_ns // 1_000_000} ms")

    def spend_in_one_call(self, work_ns: int) -> None:
        """Count a search that cannot be interrupted, before it is done. Raises TooMuchEffort."""
        if work_ns > CALL_NS_MAX and self.is_limited:
            raise TooMuchEffort("work", f"one search of a string may take {CALL_NS_MAX // 1_000_000} ms")
        self.spend(work_ns)

    def retain(self, size: int) -> None:
        """Count bytes that stay in use. Raises TooMuchEffort."""
        self.retained_bytes += size
        if self.retained_bytes > self.retained_max:
            raise TooMuchEffort("memory", f"its matches and its reply may take {self.retained_max >> 20} MB")

    def begin_path(self) -> None:
        """Reset the count of opened bytes, before a path is evaluated or before its matches are changed."""
        self.opened_bytes = 0

    def open(self, size: int) -> None:
        """Charge `size` bytes for an array or object that is about to be opened. Raises TooMuchEffort.

        Opening an array or object scans everything inside it, and changing it copies everything inside it. So
        a 1 MB string that is nested 100 levels deep costs 100 MB of work and memory, although the document
        has only 1 MB.
        """
        self.opened_bytes += size
        if self.opened_bytes > self.opened_max:
            limit = f"one path may open {self.opened_max >> 20} MB of arrays and objects within each other"
            raise TooMuchEffort("memory", limit)
