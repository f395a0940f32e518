"""Replica reads: keeps the followers of a shard about as current as the replicas of Redis Cluster.

Cluster clients may spread their reads over the replicas, after READONLY. A follower normally learns of a
commit with the next entry, so after a single write it would be behind until a timer tells it.
"""

from __future__ import annotations

from typing import Final

from ironkv.replication.batch import Batch
from ironkv.replication.group import Group

BUSY_STREAK: Final = 16
"""Number of entries in quick succession from which the leader saves this message."""


class ReplicaReads:
    """Tells the followers of a commit before the client has its reply, unless writes keep coming."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._pause_ms = group.settings.raft.heartbeat_ms / 2
        self._streak = 0
        self._last_ms = 0.0
        group.events.batch_applied.subscribe(self._on_applied)

    def _on_applied(self, batch: Batch, took_ns: int, has_failed: bool) -> None:
        self._streak = self._streak + 1 if batch.began_ms < self._last_ms + self._pause_ms else 1
        self._last_ms = batch.began_ms
        if self._streak < BUSY_STREAK:
            self._group.driver.announce_commit()
