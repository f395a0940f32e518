"""Disk monitor: notices when the disk is too full for commands that add data, and when it has space again.

New data needs disk space twice: first in the *journal*, which is the Raft log on disk, and later in a
snapshot. *Unsaved* entries are those that no snapshot covers yet. The monitor compares both needs with the
free space, and decides when snapshots are due and when writes must be rejected.

Before the leader rejects writes, it slows them down so that the snapshots can keep up. This is called
*pacing*. The *allowance* is the number of bytes that may still be logged until a snapshot makes further
progress.

If somebody deletes the node's files, writes to the open files would still succeed, but no restart would find
them. The monitor then makes the disk count as completely full, so that the node acknowledges no entry.
"""

import logging
from collections.abc import Callable
from typing import Final

from ironkv.errors import OutOfSpace
from ironkv.replication.disk.disk_fill import fill_of, fill_of_plan, fill_of_quota, margin_of
from ironkv.storage.disk_space import GROWTH_MIN, LARGE, DiskSpace, DiskUsage
from ironkv.storage.journal import Journal
from ironkv.storage.snapshots.policy import SnapshotPolicy
from ironkv.storage.snapshots.store import SnapshotStore
from ironkv.system.fill import EXHAUSTED

log = logging.getLogger(__name__)

IDLE_EVERY_MS: Final = 1_000.0
"""Interval in ms at which an idle node checks the space on its disk."""
CHECK_BYTES: Final = 1 << 20
"""Bytes of new entries after which a node checks the space immediately."""
HEADROOM_SHARE: Final = 0.1
"""Fraction by which a node's files must be able to grow before the node offers to take over as leader."""
UNPACED: Final = 1 << 60
"""Allowance in bytes of a node that does not slow down writes (`replication.writes.write_pacing`)."""
PACED_SHARE: Final = 0.42
"""Fraction of the disk space for unsaved entries that may be logged before a snapshot, and again during it.

The remaining 16 % are for the writes that are already in flight when the allowance is used up.
"""
FIRST_SHARE: Final = 0.2
"""Fraction of the allowance that is granted when a snapshot begins. The rest follows its progress."""
FILES_GONE: Final = "the node's files were deleted or moved (`ironkv doctor` says what to do)"


class DiskMonitor:
    """Compares the sizes of the journal and the snapshots with `space`. Times are monotonic, in ms."""

    def __init__(
        self,
        space: DiskSpace,
        journal: Journal,
        snapshots: SnapshotStore,
        policy: SnapshotPolicy,
        is_in_place: Callable[[], bool],
    ) -> None:
        self.space = space
        self._is_in_place = is_in_place
        self._journal = journal
        self._snapshots = snapshots
        self._policy = policy
        snapshots.space.allows = self._allows_snapshot
        self.usage = self._measure()
        """Result of the last check."""
        self.lacking: str | None = None
        """Reason why the disk cannot take commands that add data, or None."""
        self.fill = 0.0
        """How full the disk was at the last check (`system.fill`)."""
        self.keeps_for_followers = True
        """Whether the disk has space to keep the journal entries that followers and archives still need."""
        self.is_journal_too_long = False
        """Whether the journal has outgrown its share of the disk, the quota or its map."""
        self._paced_bytes = 0
        """Bytes that may be logged before a snapshot, and again during it; 0 if too few for pacing."""
        self.may_pace = False
        """Whether the allowance may be used up before the next check. If not, nobody needs to compute it."""
        self._due_ms = 0.0
        """Time at which an idle node checks again."""
        self._index = 0
        """Last durable index at the last periodic check."""
        self._logged_bytes = 0
        """Size of the applied entries at the last check."""

    @property
    def wants_snapshot(self) -> bool:
        """Whether the disk is short of space, or was so for the last snapshot."""
        return self.lacking is not None or self.has_refused_snapshot

    @property
    def has_refused_snapshot(self) -> bool:
        """Whether the last snapshot has failed for lack of space."""
        return self._snapshots.space.refused_bytes > 0

    @property
    def margin(self) -> int:
        """Bytes by which the jobs of a queue may grow the data while this disk is full."""
        return margin_of(self.usage)

    @property
    def is_quota_scarcer(self) -> bool:
        """Whether the quota is nearer than the end of the disk."""
        return fill_of_quota(self.space.quota, self.usage) > fill_of_plan(self.usage)

    @property
    def snapshots_max(self) -> int:
        """Number of snapshots that can be kept. Older ones count against the quota, too."""
        return 1 if self.wants_snapshot else self.usage.snapshots_max

    @property
    def is_pressed(self) -> bool:
        """Whether writes are refused, or soon will be unless the snapshot in progress completes."""
        return self.lacking is not None or self.usage.unsaved > 1.5 * self.usage.growth_max

    @property
    def has_headroom(self) -> bool:
        """Whether the disk has room for at least 10 % more data, so that this node may take over as leader.

        A leader with a full disk hands over to a follower that has space. But equal disks fill up at about
        the same time. Without this margin, leadership would move from one nearly full node to the next.
        """
        used = self.usage.journal_used + self.usage.snapshots_used
        grown = self.usage.with_entry(int(HEADROOM_SHARE * used))
        return self.lacking is None and self.space.shortage(grown, refusing=True) is None

    def allowance(self, done_share: float | None) -> int:
        """Return the bytes that may still be logged before writes must wait for a snapshot to progress.

        Return `UNPACED`, a huge number, if waiting would not help, for example because the last snapshot has
        failed. `done_share` is the progress of the running snapshot from 0 to 1, or None if none is running.

        For example, the disk has space for 100 MB of unsaved entries. Then 42 MB may be logged before a
        snapshot begins, and another 42 MB are released gradually while it is written. The other 16 MB are for
        writes that are already in flight. The snapshot does not cover what was logged while it ran, so those
        bytes count toward the 42 MB before the next snapshot.
        """
        policy = self._policy
        paced = self._paced_bytes
        if not paced or self.wants_snapshot or policy.has_failed:
            return UNPACED
        if done_share is None:
            return paced - policy.bytes_since
        before = policy.bytes_since - policy.bytes_since_begun
        during = min(paced, 2 * paced - before)
        return int(during * (FIRST_SHARE + (1 - FIRST_SHARE) * done_share)) - policy.bytes_since_begun

    def run_periodic(self, durable_index: int, now_ms: float) -> None:
        """Check the space if the journal has grown, if the disk is full, or after `IDLE_EVERY_MS`."""
        if durable_index != self._index or now_ms >= self._due_ms or self.lacking is not None:
            self._index = durable_index
            self._due_ms = now_ms + IDLE_EVERY_MS
            self._check()

    def check_entry(self, size: int) -> None:
        """Raise OutOfSpace if the disk has no space for an entry of `size` bytes."""
        if size < LARGE:
            return
        if lacking := self.space.for_entry(size, self._measure(), refusing=self.lacking is not None):
            raise OutOfSpace(f"MISCONF {lacking}. The command was not executed")

    def has_room_for_history(self, snapshot_bytes: int) -> bool:
        """Return whether the whole journal and an older snapshot of this size can stay for now."""
        if self.wants_snapshot:
            return False
        usage = self._measure()
        # The older snapshot shares all unchanged images with the newest one.
        beside_newest = usage.snapshots_used - usage.saved - self._snapshots.space.written_bytes
        return self.space.for_history(usage, max(min(snapshot_bytes, beside_newest), 0))

    def on_write(self) -> bool:
        """Handle the end of a journal write. Return whether `lacking` may have changed."""
        if self._policy.applied.bytes < self._logged_bytes + CHECK_BYTES:
            return False
        self._check()
        return True

    def _allows_snapshot(self, size: int, reusable: int, is_last: bool) -> bool:
        """Return whether the snapshot in progress may write `size` more bytes (`DiskSpace.for_snapshot`).

        `reusable` is the free space inside the snapshot file, and `is_last` is true for the snapshot's last
        write. A snapshot must normally leave space for the journal to grow, but one that replaces corrupt
        data may use that space too. The thread that writes snapshots calls this method.
        """
        is_repair = self._snapshots.is_damaged or self._journal.is_damaged
        return self.space.for_snapshot(
            size, reusable, is_last, 0 if is_repair else self.usage.owed_to_journal
        )

    def _measure(self) -> DiskUsage:
        journal = self._journal.view()
        snapshots = self._snapshots.view()
        room = self._snapshots.space
        # A snapshot that did not fit has shown what the sizes cannot: that short writes such as COPY have
        # added much data, or that the free pages are too scattered.
        scattered = room.scattered_bytes if room.refused_bytes else 0
        return DiskUsage(
            free=self.space.free,
            reserve=self.space.reserve,
            journal_used=int(journal["bytes_used"] - journal["bytes_free"]),
            journal_free=int(journal["bytes_free"]),
            snapshots_used=snapshots["bytes_used"] - snapshots["bytes_free"],
            snapshots_free=max(0, snapshots["bytes_free"] - scattered),
            saved=room.newest_bytes,
            unsaved=max(self._policy.bytes_since, room.refused_bytes - room.newest_bytes),
            journal_max=self.space.journal_max,
        )

    def _check(self) -> None:
        self._logged_bytes = self._policy.applied.bytes
        usage = self.usage = self._measure()
        unsaved_max = self.space.unsaved_max(usage)
        self._paced_bytes = int(PACED_SHARE * unsaved_max) if unsaved_max >= 3 * GROWTH_MIN else 0
        growth_max = usage.growth_max
        self.may_pace = 0 < FIRST_SHARE * self._paced_bytes <= 2 * (usage.unsaved + CHECK_BYTES)
        if self._paced_bytes:
            # A snapshot must be due before the allowance is used up, or writes would wait in vain.
            growth_max = min(growth_max, self._paced_bytes * 4 // 5)
        self._policy.fit(growth_max=growth_max, tail_max=usage.journal_room // 4)
        lacking: str | None = FILES_GONE
        self._journal.is_misplaced = not self._is_in_place()
        if not self._journal.is_misplaced:
            lacking = self.space.shortage(usage, refusing=self.lacking is not None)
        if (lacking is None) != (self.lacking is None):
            if self.lacking is FILES_GONE:
                log.info("the node's files are in place again: accepting all commands")
            elif lacking is None:
                log.info("the disk has space again: accepting all commands")
            else:
                log.error("%s: commands that add data are refused", lacking)
        self.lacking = lacking
        is_full = lacking is not None
        self.fill = EXHAUSTED if lacking is FILES_GONE else fill_of(self.space, usage, is_full=is_full)
        self.is_journal_too_long = not self.space.for_followers(usage)
        # Trimming frees no space for snapshots, because the journal's file keeps its pages. If only snapshots
        # are short of space, trimming would leave a gap in a working archive for nothing.
        without_snapshots = usage._replace(saved=0, unsaved=0)
        must_trim = lacking is not None and self.space.shortage(without_snapshots, refusing=True) is not None
        self.keeps_for_followers = not (self.is_journal_too_long or must_trim)
