"""Lazy free: frees flushed databases and large values in slices (Redis: lazyfree)."""

from __future__ import annotations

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
"""Each delay of the timer by these seconds adds a slice. Otherwise a busy node would free hardly anything."""
SLICES_MAX: Final = 20
"""Maximum slices in one turn of the event loop."""
MACHINE_SHARE: Final = 0.125
"""Share of the machine's room for writes that may wait to be freed. Further values are freed at once."""


class LazyFree:
    """Frees a little at a time. After a flushed database, it returns the free pages to the system."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._keyspace = group.keyspace
        self._scheduler = group.scheduler
        self._due_ms: float | None = None
        """Time at which the next slice is due; None if none is scheduled."""

    def refresh_allowance(self) -> None:
        """Tell the keyspace how much garbage may wait. While the log is replayed, none may.

        A replay applies in a moment what the timer had minutes to free between.
        """
        allowance = 0
        if not self._group.is_replay(self._group.machine.applied + 1):
            allowance = max(0, int(MACHINE_SHARE * machine_memory.available_bytes(process_memory.unused)))
        limit = self._group.settings.limits.maxmemory
        if limit:
            allowance = min(allowance, limit)
        self._keyspace.garbage.allow(allowance)

    def check(self) -> None:
        """Begin if there is something to free."""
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
