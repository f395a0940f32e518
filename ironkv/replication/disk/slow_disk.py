"""Slow disk: tells the operator when this node's journal writes take so long that clients notice.

Raft waits for slow disks without a time limit, so no error would otherwise reveal the cause.
"""

import logging
from math import inf
from typing import Final

log = logging.getLogger(__name__)

SLOW_WRITE_MS: Final = 500.0
LOG_EVERY_S: Final = 60.0


class SlowDiskWarning:
    """Warning that is logged once a minute while writes are slow.

    Once a second, the Raft group calls `measure`. Then the health feature, which knows how long the node has
    waited for a CPU core, calls `check`.
    """

    def __init__(self, data_dir: str) -> None:
        self._data_dir = data_dir
        self._logged_s = -inf
        self.write_ms = 0
        """Duration of a write at the last check; 0 if the disk was fast."""
        self._explained_ms = 0
        """Duration of the latest slow write that waiting for a core explains."""

    @property
    def is_disk_slow(self) -> bool:
        """Whether the write was slow, and waiting for a CPU core does not explain that."""
        return self.write_ms not in (0, self._explained_ms)

    @property
    def reason(self) -> str:
        """Description of the slow write and its cause; empty if the write was fast."""
        if not self.write_ms:
            return ""
        duration = f"{self.write_ms / 1000:.1f} s or more"
        if self.is_disk_slow:
            return f"the disk of {self._data_dir} is slow: a write takes {duration}"
        return f"this node is short of CPU: waiting for a core has made a write to disk take {duration}"

    def measure(self, write_ms: float) -> None:
        """Record `RaftCore.write_ms`."""
        self.write_ms = int(write_ms) if write_ms >= SLOW_WRITE_MS else 0

    def check(self, now_s: float, *, is_short_of_cpu: bool) -> None:
        """Warn if it is time to. `is_short_of_cpu` says whether waiting for a core explains `write_ms`."""
        if is_short_of_cpu:
            self._explained_ms = self.write_ms  # on an idle node, this stays the latest write
        if not self.write_ms or now_s - self._logged_s < LOG_EVERY_S:
            return
        self._logged_s = now_s
        if self.is_disk_slow:
            log.warning(
                "%s. Writes and elections wait if most nodes have such a disk. Check what else uses the "
                "disk, and whether it is throttled",
                self.reason,
            )
        else:
            log.warning("%s. Check what else uses the CPU, and whether the node has a CPU limit", self.reason)
