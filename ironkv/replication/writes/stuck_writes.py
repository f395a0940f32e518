"""Stuck writes: fails the waiting writes of a leader that cannot commit, and that no node can replace.

A leader that cannot commit normally steps down, and its waiting clients then get errors (`raft.delivery`).
But on a single server with a failing disk, or if the disks of a majority are full, no leader could be elected
afterwards, and reads would stop as well. Such a leader therefore stays in office.

So that its clients do not wait forever, the leader gives up after `Group.stuck_ms`. Writes that are already
in its log get UNKNOWN, because they will take effect as soon as the disks work again. All other writes get
MISCONF, until the leader has applied its whole log.

The leader must not accept new writes sooner, because it could run out of memory. When it checks whether a
write fits, it counts the memory of the writes that are still waiting for a reply. The writes that got UNKNOWN
are no longer among those, although they will need memory when they are applied.
"""

from __future__ import annotations

from ironkv.errors import OutcomeUnknown, OutOfSpace
from ironkv.raft.delivery import WRITTEN_PER_MS
from ironkv.replication.group import Group


class StuckWrites:
    """Time for which this leader has committed nothing because of the disks."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._commit = -1
        self._since_s = 0.0
        """Monotonic time since which the commit index has stayed at `_commit` although entries wait."""
        group.cron.every(0.0, self._check)

    def _check(self) -> None:
        group = self._group
        core = group.driver.core
        if not group.leading or group.driver.settled:
            group.write_refusal = ""
        cause = self._cause() if group.leading and core.commit < core.last_index else None
        if cause is None or core.commit != self._commit:
            self._commit = core.commit
            self._since_s = group.cron.now_s
            return
        core.excuse_followers()
        self._since_s += group.cron.delay_s  # a long command is not the fault of a disk
        in_flight = group.proposals.in_flight
        limit_ms = group.stuck_ms + in_flight.bytes / WRITTEN_PER_MS
        if group.write_refusal or 1000 * (group.cron.now_s - self._since_s) > limit_ms:
            group.write_refusal = f"MISCONF {cause}. No write can be stored"
            unknown = OutcomeUnknown(f"UNKNOWN {cause}. This write may still take effect")
            group.scheduler.guard(in_flight.give_up, unknown)
            group.end_hold(OutOfSpace(group.write_refusal))
            group.scheduler.guard(group.proposals.refuse, OutOfSpace(group.write_refusal))
            group.wake()

    def _cause(self) -> str | None:
        """Return why the disks may keep this leader from committing, if no other node could do better."""
        group = self._group
        if not group.driver.core.members.voters.alone:
            return group.full_disks.why_no_leader()
        if group.full_disks.cannot_commit:
            return group.full_disks.own_reason
        return "the disk has not completed a write to the journal"
