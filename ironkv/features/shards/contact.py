"""Contact: whether this node may have missed changes of the first shard's users.

The first shard sends only its newest state. It acknowledges a change without a shard that it cannot reach in
time, so that shard may later skip a user's deletion (`features.acl.stale_logins`).
"""

from __future__ import annotations

from math import inf
from typing import Final

from ironkv.features.shards.directory import Directory
from ironkv.features.shards.messages import Envelope, Heartbeat
from ironkv.features.shards.own_log import OwnLog

GAP_SHARE: Final = 2 / 3
"""Share of `Directory.silent_ms` that counts as a gap. In small clusters, this is `shared.SPREAD_MS`."""


class Contact:
    """Times at which this node is known to have had the shared state of the first shard."""

    def __init__(self, own: OwnLog, directory: Directory) -> None:
        self._own = own
        self._directory = directory
        self._scheduler = own.group.scheduler
        self._current_ms: float | None = None
        """Last such time of the steady clock; None if there was none since the start."""
        self._doubt_until_ms = -inf
        directory.on(Heartbeat, self._on_heartbeat)

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        first = self._own.sharding.map.shards[0]
        if self._directory.is_from(envelope, first.name) and heartbeat.shared == self._own.shared.digest:
            now = self._scheduler.steady_ms()
            if self._current_ms is not None and self._has_gap(now):
                # This heartbeat may be old, for example if it has waited while this node was frozen.
                self._doubt_until_ms = now + self._directory.silent_ms
            self._current_ms = now

    def _has_gap(self, now: float) -> bool:
        return self._current_ms is None or now - self._current_ms >= GAP_SHARE * self._directory.silent_ms

    def is_late(self) -> bool:
        """Return whether the change of users that is applied now follows a gap."""
        if self._own.sharding.is_first:
            return False
        now = self._scheduler.steady_ms()
        if now < self._doubt_until_ms or self._has_gap(now):
            return True
        self._current_ms = now  # in a series of changes, no heartbeat may show the same state
        return False
