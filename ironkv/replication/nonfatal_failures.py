"""Nonfatal failures: records exceptions in work that cannot have damaged the replicated state.

An example is a MemoryError in a periodic job. Exiting would not help, because the next leader would take up
the same job, and fail in the same way (docs/decisions/0026-faults-of-a-node.md). So the node keeps running.
It logs the failure, shows it in INFO, and tries the work again when it is next due.
"""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

from ironkv.system import clock

log = logging.getLogger(__name__)

CURRENT_S: Final = 60.0
"""Seconds for which a failure is still shown in INFO."""
LOG_EVERY_S: Final = 10.0
"""Minimum seconds between two log records for the same work, which may fail ten times a second."""


class _LastFailure(NamedTuple):
    kind: str
    """Name of the exception's class. Its text stays out of INFO, because it may quote a key or a value."""
    failed_at_s: float
    logged_at_s: float


class NonfatalFailures:
    """Recent failures of this node, by the name of the work that has failed."""

    def __init__(self) -> None:
        self.count = 0
        """Number of failures since the start of the node."""
        self._newest: dict[str, _LastFailure] = {}

    def add(self, work: str, error: Exception) -> None:
        """Count a failure, and log it with its traceback unless the same work has just been logged."""
        self.count += 1
        now_s = clock.boot_s()
        before = self._newest.get(work)
        if before is not None and now_s - before.logged_at_s < LOG_EVERY_S:
            self._newest[work] = _LastFailure(type(error).__name__, now_s, before.logged_at_s)
            return
        self._newest[work] = _LastFailure(type(error).__name__, now_s, now_s)
        log.error("%s failed; the data is intact, and the node continues", work, exc_info=error)

    def current(self) -> list[str]:
        """Return the work that has failed in the last `CURRENT_S`, such as `Eviction.check (MemoryError)`."""
        since_s = clock.boot_s() - CURRENT_S
        recent = sorted(self._newest.items())
        return [f"{work} ({failure.kind})" for work, failure in recent if failure.failed_at_s > since_s]
