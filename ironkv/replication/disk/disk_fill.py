"""Calculates the fill of a node's disk (`system.fill`) from a measurement of the data directory.

A disk counts as full while it still has space for the next snapshot and the reserve. The workers of a job
queue may then go on until they have used half of that reserve. The other half stays for deletes.
"""

from typing import Final

from ironkv.storage.disk_space import FULL_BYTES, DiskSpace, DiskUsage
from ironkv.system.fill import EXHAUSTED, FULL, NEARLY_EXHAUSTED

UNSAVED_SHARE: Final = 0.1
"""Maximum fill that entries without a snapshot add while the disk is not full.

Each logged byte counts as new data until the next snapshot. During a burst of writes, a disk that is half
empty could otherwise look nearly full.
"""
QUOTA_SHARE: Final = 0.1
"""Maximum margin above `disk.quota`, as a fraction of it."""


class DiskFill:
    """The fill of one disk."""

    def __init__(self, space: DiskSpace) -> None:
        self._space = space
        self._base: int | None = None
        """Missing bytes from which the margin is counted; None while the disk is not full.

        Another program may have taken the space for the next snapshot all at once. Workers can still drain
        their queues then, and so make that snapshot smaller.
        """

    def measure(self, usage: DiskUsage, *, is_full: bool) -> float:
        """Return the fill. `is_full` says that the node refuses commands that add data."""
        if is_full:
            return self._of_full_disk(usage)
        self._base = None
        space = max(usage.space, 1)
        fill = min(1 - usage.spare / space, 1 - usage.spare_at_best / space + UNSAVED_SHARE)
        if quota := self._space.quota:
            fill = max(fill, usage.used / quota)
        return min(fill, FULL)

    def _of_full_disk(self, usage: DiskUsage) -> float:
        missing = max(-usage.spare, 0)
        margin = usage.reserve / 2
        if (quota := self._space.quota) and usage.used - quota > -usage.spare:
            missing = max(usage.used - quota, 0)
            margin = min(margin, quota * QUOTA_SHARE)
        self._base = missing if self._base is None else min(self._base, missing)
        if usage.free < FULL_BYTES or not margin or self._space.is_map_full(usage):
            return EXHAUSTED
        # The plan for the next snapshot jumps by megabytes between two measurements. So it only keeps jobs
        # from beginning, or else a worker could pop a job, and then fail to reserve it.
        planned = min(FULL + (missing - self._base) / margin, NEARLY_EXHAUSTED)
        return max(planned, FULL + (usage.for_deletes - usage.free) / (usage.for_deletes / 2))
