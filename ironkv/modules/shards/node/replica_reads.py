"""Keeps reads from a shard's followers about as fresh as reads from the replicas of Redis Cluster.

After READONLY, cluster clients may read from followers. A follower normally learns that an entry is committed
from the leader's next message. After an isolated write, that message is the next heartbeat, so a client would
often not see its own write. The leader therefore sends an extra message to announce the commit.
"""

from typing import Final

from ironkv.replication.group import Group
from ironkv.replication.writes.batch import Batch

BUSY_STREAK: Final = 16
"""Number of entries in quick succession after which the extra message is left out.

Under steady load, the next entry carries the commit index soon enough.
"""


class ReplicaReads:
    """Announces each commit to the followers before the client gets its reply, unless writes keep coming."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._pause_ms = group.settings.raft.heartbeat_ms / 2
        self._streak = 0
        self._last_ms = 0.0
        group.events.batch_applied.subscribe(self._on_applied)

    def close(self) -> None:
        self._group.events.batch_applied.unsubscribe(self._on_applied)

    def _on_applied(self, batch: Batch, took_ns: int, has_failed: bool) -> None:
        if batch.began_ms < self._last_ms + self._pause_ms:
            self._streak += 1
        else:
            self._streak = 1
        self._last_ms = batch.began_ms
        if self._streak < BUSY_STREAK:
            self._group.driver.announce_commit()
