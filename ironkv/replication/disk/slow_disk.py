"""Slow disk: tells the operator when this node's journal writes take so long that clients notice.

Raft waits for slow disks without a time limit, so no error would otherwise reveal the cause.
"""

from __future__ import annotations

import logging
from math import inf
from typing import Final

log = logging.getLogger(__name__)

SLOW_WRITE_MS: Final = 500.0
LOG_EVERY_S: Final = 60.0


class SlowDiskWarning:
    """Warning that is logged once a minute while the disk is slow. The node calls `check` once a second."""

    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir
        self._logged_s = -inf
        self.write_ms = 0
        """Duration of a write at the last check; 0 if the disk was fast."""

    @property
    def reason(self) -> str:
        """Description of the slow disk; empty if the disk is fast."""
        if not self.write_ms:
            return ""
        return f"the disk of {self._data_dir} is slow: a write takes {self.write_ms / 1000:.1f} s or more"

    def check(self, write_ms: float, now_s: float) -> None:
        """Warn if it is time to. `write_ms` is `RaftCore.write_ms`."""
        self.write_ms = int(write_ms) if write_ms >= SLOW_WRITE_MS else 0
        if self.write_ms and now_s - self._logged_s >= LOG_EVERY_S:
            self._logged_s = now_s
            log.warning(
                "%s. Writes and elections wait if most nodes have such a disk. Check what else uses the "
                "disk, and whether it is throttled",
                self.reason,
            )
