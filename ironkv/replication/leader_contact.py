"""Leader contact: whether a running node may lack entries that the cluster has acknowledged without it.

A change of users is acknowledged once all reachable nodes have applied it (`barriers`). A node that is down,
cut off or paused is passed over, and goes on accepting a revoked password. Nothing tells that node. But the
node can notice the gap in its contact with the leader, and a ReadIndex round then shows that it is current.
"""

from __future__ import annotations

from functools import partial

from ironkv.replication.events import Event
from ironkv.replication.group import Group


class LeaderContact:
    """Gaps in this node's contact with a leader. They are numbered, and its start is the first."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.last_gap = 1
        self.confirmed_gap = 0
        """Last gap after which a majority has confirmed that this node's state is current."""
        self.confirmed: Event[[]] = Event()
        """`confirmed_gap` has advanced."""
        self._is_confirming = False
        self._leader_time_ms = 0
        self._heard_ms = group.scheduler.steady_ms()
        """Steady time of the last poll that has found a new `Group.leader_time_ms`."""
        group.events.peer_lost.subscribe(lambda peer: self._note_gap())
        group.events.role_changed.subscribe(self._note_gap)
        group.cron.every(0.0, self._poll)

    def has_gap(self) -> bool:
        """Return whether the state may be out of date.

        This looks at the clock, because after a pause the node serves its clients before the next poll.
        """
        group = self._group
        heard_ms = self._heard_ms
        if group.leading:  # it stays in office for seconds if its followers seem busy, but may be replaced
            heard_ms = min(heard_ms, group.driver.core.unanswered_since)
        if group.scheduler.steady_ms() - heard_ms >= group.settings.raft.election_timeout_ms:
            self._note_gap()
        return self.confirmed_gap < self.last_gap

    def _poll(self) -> None:
        group = self._group
        if self.has_gap():
            self._confirm()
        # Each message of the leader brings its time. A leader has its own, which shows only its pauses.
        if (time_ms := group.leader_time_ms()) != self._leader_time_ms:
            self._leader_time_ms = time_ms
            self._heard_ms = group.scheduler.steady_ms()

    def _note_gap(self) -> None:
        self.last_gap += 1
        self._confirm()

    def _confirm(self) -> None:
        group = self._group
        if not (self._is_confirming or group.loading) and group.leader_to_ask() is not None:
            self._is_confirming = True
            group.confirm(partial(self._on_round_ended, self.last_gap))

    def _on_round_ended(self, gap: int, is_current: bool) -> None:
        self._is_confirming = False
        if is_current:
            self.confirmed_gap = gap
            self.confirmed()
        if gap < self.last_gap:  # otherwise the next poll repeats a round that has failed
            self._confirm()
