"""Lazy free: returns the memory of cleared databases in slices (Redis: lazyfree)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.keyspace.keyspace import SWEEP_SLOTS

if TYPE_CHECKING:
    from ironkv.replication.scheduler import Scheduler
    from ironkv.state.keyspace.keyspace import Keyspace

INTERVAL_S: Final = 0.005


class LazyFree:
    """Frees a few slots at a time, and at the end returns free pages to the system."""

    def __init__(self, keyspace: Keyspace, scheduler: Scheduler) -> None:
        self._keyspace = keyspace
        self._scheduler = scheduler
        self._active = False

    def check(self) -> None:
        """Begin if a database was cleared."""
        if self._keyspace.pending_free and not self._active:
            self._free_some()

    def _free_some(self) -> None:
        self._active = self._keyspace.sweep(SWEEP_SLOTS)
        if self._active:
            self._scheduler.call_later(INTERVAL_S, self._free_some)
        else:
            process_memory.return_pages()
