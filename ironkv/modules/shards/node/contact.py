"""Detects that this shard may have missed a change of ACL users while it was cut off from the first shard.

Users are changed on the first shard of the cluster, which sends the other shards only its latest state, and
not each change. It also does not wait indefinitely for a shard that it cannot reach. Suppose that a user is
deleted and created again while this shard is cut off. This shard never sees the deletion, so it would keep
the connections that the deletion should have closed. This file therefore tracks the gaps in contact with the
first shard. When an update of the users arrives after such a gap, `features.acl.stale_logins` closes the
connections whose user may have been deleted in that time.
"""

from math import inf
from typing import Final

from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.messages import Envelope, Heartbeat
from ironkv.modules.shards.node.own_log import OwnLog

GAP_SHARE: Final = 2 / 3
"""Fraction of `Directory.silent_ms` after which silence counts as a gap in contact.

In a small cluster this equals `shared.SPREAD_MS`, the time for which the first shard waits for the others.
"""


class Contact:
    """Tracks when this node last had the same users and functions as the first shard."""

    def __init__(self, own: OwnLog, directory: Directory) -> None:
        self._own = own
        self._directory = directory
        self._scheduler = own.group.scheduler
        self._current_ms: float | None = None
        """Monotonic time at which this node was last known to be current; None if never since its start."""
        self._doubt_until_ms = -inf
        """Monotonic time until which every change counts as late, because a gap has only just ended."""
        directory.on(Heartbeat, self._on_heartbeat)

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        first = self._own.sharding.map.shards[0]
        if self._directory.is_from(envelope, first.name) and heartbeat.shared == self._own.shared.digest:
            now = self._scheduler.monotonic_ms()
            if self._current_ms is not None and self._has_gap(now):
                # One heartbeat does not prove that the gap is over. It may be old, for example if it has
                # waited in a socket buffer while this process was paused.
                self._doubt_until_ms = now + self._directory.silent_ms
            self._current_ms = now

    def _has_gap(self, now: float) -> bool:
        return self._current_ms is None or now - self._current_ms >= GAP_SHARE * self._directory.silent_ms

    def is_late(self) -> bool:
        """Return whether the change of users that is being applied may follow changes that were missed."""
        if self._own.sharding.is_first:
            return False
        now = self._scheduler.monotonic_ms()
        if now < self._doubt_until_ms or self._has_gap(now):
            return True
        # The change itself counts as contact. During a rapid series of changes, no heartbeat may happen to
        # show the digest that this node has, and that must not look like a gap.
        self._current_ms = now
        return False
