"""Calculates the fill of a node's disk (`system.fill`) from a measurement of the data directory.

A disk counts as full while it still has space for the next snapshot and the reserve. That plan jumps by
megabytes between two measurements, and by a whole snapshot if nodes share the disk. So above 1, the fill only
says how much of the reserve is really gone. Jobs may use half of it, and the rest stays for deletes.
"""

from typing import Final

from ironkv.storage.disk_space import FULL_BYTES, DiskSpace, DiskUsage
from ironkv.system.fill import EXHAUSTED, FULL

UNSAVED_SHARE: Final = 0.1
"""Maximum fill that entries without a snapshot add while the disk is not full.

Each logged byte counts as new data until the next snapshot. During a burst of writes, a disk that is half
empty could otherwise look nearly full.
"""
FORESEEN_MAX: Final = 0.99
"""Maximum fill for space that does not count yet toward the refusal of all data. It only refuses new jobs."""
SNAPSHOT_SHARE: Final = 0.125
"""Fraction by which a snapshot may exceed the plan. The journal leaves that much of its share unused."""
COPIES: Final = 3
"""Copies of new data that a disk must have space for: in the journal, and in each of two snapshots."""


def fill_of(space: DiskSpace, usage: DiskUsage, *, is_full: bool) -> float:
    """Return the fill. `is_full` says that the node refuses commands that add data."""
    if is_full:
        if space.is_map_full(usage):
            return EXHAUSTED
        half = max(usage.for_deletes / 2, FULL_BYTES)
        return max(EXHAUSTED - (usage.free - half) / half, FULL)
    return min(max(fill_of_plan(usage), min(fill_of_quota(space.quota, usage), FORESEEN_MAX)), FULL)


def fill_of_plan(usage: DiskUsage) -> float:
    """Return the fraction of the node's space that the journal and two snapshots need."""
    size = max(usage.space, 1)
    return min(1 - usage.spare / size, 1 - usage.spare_at_best / size + UNSAVED_SHARE)


def fill_of_quota(quota: int, usage: DiskUsage) -> float:
    """Return the fraction of the quota that is used at the end of the next snapshot; 0 without a quota."""
    if not quota:
        return 0.0
    saved = max(usage.journal_used, usage.journal_room // 2) + max(usage.snapshots_used, 2 * usage.saved)
    return saved / quota + min(usage.unsaved / quota, UNSAVED_SHARE)


def fill_if_shared(usage: DiskUsage, nodes: int) -> float:
    """Return the fill if `nodes` nodes share the disk, and grow alike. It is at most `FORESEEN_MAX`.

    Each node plans with all free space. But their snapshots take it at the same time, so the plan can go from
    half full to full within a second, and sessions would be refused as early as new jobs.
    """
    free = min(usage.free, usage.reserve + (usage.free - usage.reserve) // nodes)
    return min(fill_of_plan(usage._replace(free=free)), FORESEEN_MAX)


def margin_of(usage: DiskUsage) -> int:
    """Return the bytes by which the data may grow on a disk that is full."""
    half = usage.reserve // 2
    possible = min(int(usage.saved * SNAPSHOT_SHARE), (usage.free - half) // COPIES)
    return max(possible, half // COPIES, FULL_BYTES)
