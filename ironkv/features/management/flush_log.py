"""Reports the Raft log index of each FLUSHALL and FLUSHDB, so that an operator can undo a mistaken one."""

import logging
from math import inf
from typing import Final

from ironkv.replication.group import Group
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.slots import slot_of
from ironkv.storage.kept_flush import UNDO_GUIDE
from ironkv.system import clock

log = logging.getLogger(__name__)

PERIOD_S: Final = 60.0
LINES_MAX: Final = 10
"""Maximum flushes that are logged in a period. A test suite may send thousands."""


class FlushLog(Observer):
    """Observer that logs the flushes which remove keys, and reports them to `replication.disk.undo_point`."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._period_end_s = -inf
        self._lines = 0
        self._migration_marks: list[bytes] = []
        group.keyspace.observers.add(self)

    def add_migration_mark(self, key: bytes) -> None:
        """Register a key that exists in database 0 only while a tool is copying keys from another server."""
        self._migration_marks.append(key)

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is not Cause.FLUSH or self._is_of_migration(replacement):
            return
        group = self._group
        counts = {number: sum(map(len, slots)) for number, slots in (replacement.keys_before or {}).items()}
        keys = sum(counts.values())
        if not keys:
            return
        time_ms = int(group.scheduler.wall_ms())
        if group.is_replay(group.machine.applied):
            time_ms = min(time_ms, group.keyspace.stamp_ms)
        group.persistence.undo_point.note_flush(group.machine.applied, time_ms, keys)
        if not group.loading:
            self._log([f"db{number}" for number, count in counts.items() if count])

    def _is_of_migration(self, flush: Replacement) -> bool:
        """Return whether the flushed keys were only a copy of another server's, so that nothing is lost."""
        if self._group.keyspace.upstream is not None:
            return True
        slots = (flush.keys_before or {}).get(0)
        return slots is not None and any(key in slots[slot_of(key)] for key in self._migration_marks)

    def _log(self, emptied: list[str]) -> None:
        now_s = clock.boot_s()
        if now_s >= self._period_end_s:
            self._period_end_s = now_s + PERIOD_S
            self._lines = 0
        if self._lines == LINES_MAX:
            return
        self._lines += 1
        log.info(
            "entry %d has flushed %s. If that was a mistake, see %s%s",
            self._group.machine.applied,
            ", ".join(emptied),
            UNDO_GUIDE,
            ". Further flushes in this minute are not logged" if self._lines == LINES_MAX else "",
        )
