"""Flush log: names the entry of each FLUSHALL and FLUSHDB, so that an operator can undo a mistaken one."""

from __future__ import annotations

import logging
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
    """Observer that logs the flushes which remove keys."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._period_end_s = -inf
        self._lines = 0
        group.keyspace.observers.add(self)

    def keys_replaced(self, replacement: Replacement) -> None:
        index = self._group.machine.applied
        if replacement.cause is not Cause.FLUSH or self._group.loading:
            return
        now_s = clock.boot_s()
        if now_s >= self._period_end_s:
            self._period_end_s = now_s + PERIOD_S
            self._lines = 0
        if self._lines == LINES_MAX:
            return
        emptied = [f"db{number}" for number, slots in (replacement.keys_before or {}).items() if any(slots)]
        if emptied:
            self._lines += 1
            more = "; further flushes in this minute are not logged" if self._lines == LINES_MAX else ""
            log.info("entry %d has flushed %s%s", index, ", ".join(emptied), more)
