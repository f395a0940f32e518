"""Frees flushed databases and large deleted values gradually, in short time slices, like Redis's lazyfree.

Data that is deleted but not yet freed is called *garbage*.
"""

from typing import TYPE_CHECKING, Final

from ironkv.features.memory import machine_memory
from ironkv.state.commands.admin.process_memory import process_memory

if TYPE_CHECKING:
    from ironkv.replication.group import Group

INTERVAL_S: Final = 0.005
"""Seconds between two slices."""
SLICE_SLOTS: Final = 64
"""Slots of a flushed database that one slice frees: 1 to 2 ms for a database of a million keys."""
LATE_S: Final = 0.025
"""Seconds of timer delay for which one extra slice is freed. Otherwise a busy node would free very little."""
SLICES_MAX: Final = 20
"""Maximum slices in one iteration of the event loop."""
MACHINE_SHARE: Final = 0.125
"""Fraction of the available memory that may wait to be freed. Further values are freed immediately."""


class LazyFree:
    """The timer that frees garbage in slices. After a flush, it also returns free pages to the kernel."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._keyspace = group.keyspace
        self._scheduler = group.scheduler
        self._due_ms: float | None = None
        """Monotonic time in ms at which the next slice is due; None if no slice is scheduled."""

    def refresh_allowance(self) -> None:
        """Update the limit on garbage. Values that are deleted beyond this limit are freed immediately.

        The limit is `MACHINE_SHARE` of the available memory, and at most `maxmemory`. While the log is
        replayed at startup, it is 0: a replay applies within seconds the deletes that were originally minutes
        apart, and gradual freeing could not keep up.
        """
        allowance = 0
        if not self._group.is_replay(self._group.machine.applied + 1):
            allowance = max(0, int(MACHINE_SHARE * machine_memory.available_bytes(process_memory.unused)))
        limit = self._group.settings.limits.maxmemory
        if limit:
            allowance = min(allowance, limit)
        self._keyspace.garbage.allow(allowance)

    def check(self) -> None:
        """Start freeing if there is garbage and no slice is scheduled yet."""
        if self._keyspace.garbage.is_pending and self._due_ms is None:
            self._free_some()

    def _free_some(self) -> None:
        keyspace = self._keyspace
        late_s = 0.0 if self._due_ms is None else (self._scheduler.monotonic_ms() - self._due_ms) / 1000
        self._due_ms = None
        had_databases = bool(keyspace.garbage.flushed)
        for _ in range(min(1 + int(max(late_s, 0.0) / LATE_S), SLICES_MAX)):
            keyspace.sweep(SLICE_SLOTS)
        if keyspace.garbage.is_pending:
            self._scheduler.call_later(INTERVAL_S, self._free_some)
            self._due_ms = self._scheduler.monotonic_ms() + 1000 * INTERVAL_S
        if had_databases and not keyspace.garbage.flushed:
            process_memory.return_pages()
