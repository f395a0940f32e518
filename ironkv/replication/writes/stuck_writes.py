"""Stuck writes: measures for how long a leader has committed nothing, and refuses writes if disks are full.

A leader that cannot commit normally steps down, so that another node can serve the clients (`raft.delivery`).
But on a single server with a full disk, or if the disks of a majority are full, no leader could be elected
afterwards, and reads would stop as well. Such a leader therefore stays in office.

The writes that it has accepted wait for the disks, however long that takes. An entry in the log takes effect
as soon as the disks work again, so if an LPOP got an error in the meantime, its element would reach nobody.

After `Group.log_timeout_ms`, new writes get MISCONF with the cause, until an entry is applied again. So a
client that times out and retries learns the cause, and its write does not happen twice.

A disk that is merely slow, or that hangs, is no such cause. It may recover at any moment, and MISCONF would
make the workers of a job queue exit. New writes are held instead (`request_rules.outage`).

A script that runs in a thread keeps all other writes from committing, so its time counts as well. But once it
has passed `busy-reply-threshold`, new writes are not held, because they are to get BUSY. The time in which
the leader waits for a comparison of its data counts, too.

A blocking pop gets no error, but the leader logs no further entry in that time. The pop can therefore still
be cancelled when its worker times out and disconnects. Otherwise each retry would take a job with it.
"""

from ironkv.errors import OutOfSpace
from ironkv.raft.delivery import WRITTEN_PER_MS
from ironkv.replication.group import Group
from ironkv.replication.writes.batch import Batch


class StuckWrites:
    """Time for which this leader has committed nothing, although entries wait."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._commit = -1
        self._since_s = 0.0
        """Monotonic time since which the commit index has stayed at `_commit` although entries wait."""
        self._slow_batch: Batch | None = None
        """The last batch whose script has run in a thread. Each such script begins a new wait."""
        group.cron.every(0.0, self._check)

    def _check(self) -> None:
        group = self._group
        core = group.driver.core
        slow_batch = group.proposals.slow_batch
        is_idle = core.commit == core.last_index and slow_batch is None and not group.awaits_comparison
        has_advanced = core.commit != self._commit or slow_batch not in (None, self._slow_batch)
        if not group.leading or is_idle or has_advanced:
            self._commit = core.commit
            self._slow_batch = slow_batch
            self._since_s = group.cron.now_s
            group.write_refusal = None
        else:
            self._since_s += group.cron.delay_s  # a long command is not the fault of a disk
            self._refuse_if_full()
        if not group.leading:
            return
        wait_s = group.cron.now_s - self._since_s
        is_busy = slow_batch is not None and 0 < group.settings.limits.busy_reply_threshold <= 1000 * wait_s
        if group.write_refusal is None and not is_busy:
            group.leader_watch.note_own_commit_wait(wait_s, awaits_first_commit=core.awaits_first_commit)
        else:  # new writes do not wait, because they get an error
            group.leader_watch.note_own_commit_wait(0.0, awaits_first_commit=False)

    def _refuse_if_full(self) -> None:
        group = self._group
        cause = self._cause()
        if cause is None:  # a follower's report may only be late, so the time keeps counting
            return
        group.driver.core.excuse_followers()
        limit_ms = group.log_timeout_ms + group.proposals.in_flight.bytes / WRITTEN_PER_MS
        if 1000 * (group.cron.now_s - self._since_s) > limit_ms:
            group.write_refusal = OutOfSpace(f"MISCONF {cause}. No write can be stored")

    def _cause(self) -> str | None:
        """Return which full disks keep this leader from committing, if no other node could do better."""
        group = self._group
        if group.full_disks.cannot_commit:
            return group.full_disks.own_reason
        return group.full_disks.why_no_leader()
