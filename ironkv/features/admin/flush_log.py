"""Flush log: names the entry of each FLUSHALL and FLUSHDB, and keeps the chance to undo it."""

from __future__ import annotations

import logging
import shlex
from math import inf
from typing import Final

from ironkv.replication.group import Group
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.system import clock

log = logging.getLogger(__name__)

PERIOD_S: Final = 60.0
LINES_MAX: Final = 10
"""Maximum flushes that are logged in a period. A test suite may send thousands."""


class FlushLog(Observer):
    """Observer that logs the flushes which remove keys, and reports them to `replication.undo_point`."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._period_end_s = -inf
        self._lines = 0
        group.keyspace.observers.add(self)

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is not Cause.FLUSH:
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

    def _log(self, emptied: list[str]) -> None:
        now_s = clock.boot_s()
        if now_s >= self._period_end_s:
            self._period_end_s = now_s + PERIOD_S
            self._lines = 0
        if self._lines == LINES_MAX:
            return
        self._lines += 1
        index = self._group.machine.applied
        directory = shlex.quote(str(self._group.persistence.directory.path.absolute()))
        log.info(
            "entry %d has flushed %s. To undo the flush, stop this node, run `ironkv export %s before.rdb "
            "--at %d`, start the node, and run `ironkv import before.rdb` with this node's --host and "
            "--port%s",
            index,
            ", ".join(emptied),
            directory,
            index - 1,
            ". Further flushes in this minute are not logged" if self._lines == LINES_MAX else "",
        )
