"""Budget for the memory and CPU time of one FT.AGGREGATE, which is aborted if it exceeds the budget.

A short request can be very expensive. Thirty APPLY steps that each double a string produce a gigabyte, and a
GROUPBY on three lists visits every combination of their elements. The general time limit for reads is not
enough protection: memory runs out before that limit is reached, and the operator can disable the limit.
"""

from collections.abc import Callable
from typing import Final

from ironkv.errors import CommandError

MEMORY_MAX: Final = 256 << 20
"""Maximum bytes of a pipeline's groups, of its sorted rows, of its current row and of its result."""
WORK_MAX_NS: Final = 30_000_000_000
"""Maximum estimated work. It is counted and not measured, so every node gives the same answer."""


class Allowance:
    """Memory and work that one aggregation has used. Adding to either raises CommandError at the limit."""

    __slots__ = ("_check_room", "_retained_bytes", "_row_bytes", "_work_ns")

    def __init__(self, check_room: Callable[[int], None]) -> None:
        """Begin with nothing. `check_room` is `IndexView.check_room`."""
        self._check_room = check_room
        self._retained_bytes = 0
        self._row_bytes = 0
        self._work_ns = 0

    def spend(self, work_ns: int) -> None:
        """Count some work. Copying or comparing a byte counts as one nanosecond."""
        self._work_ns += work_ns
        if self._work_ns > WORK_MAX_NS:
            raise CommandError(
                "ERR this aggregation needs too much work: use a narrower query or simpler steps"
            )

    def begin_row(self) -> None:
        """Stop counting the temporary values of the previous row. Values that a step keeps use `retain`."""
        self._row_bytes = 0

    def make(self, size: int) -> None:
        """Count the bytes of a new value for the current row, and the work of writing them."""
        self._row_bytes += size
        self._check_memory()
        self.spend(size)

    def retain(self, size: int) -> None:
        """Count bytes that stay in use beyond the current row."""
        self._retained_bytes += size
        self._check_memory()

    def release(self, size: int) -> None:
        """Give back bytes of `retain`."""
        self._retained_bytes -= size

    def _check_memory(self) -> None:
        if self._retained_bytes + self._row_bytes > MEMORY_MAX:
            raise CommandError(
                f"ERR this aggregation would take more than {MEMORY_MAX >> 20} MB: "
                "use a narrower query, or ask for fewer or smaller values"
            )
        self._check_room(self._retained_bytes + self._row_bytes)
