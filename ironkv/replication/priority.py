"""Priority: the leader hands over to a node with a higher `raft.priority`.

Elections ignore priorities, so the cluster never waits for a preferred node. Instead, a follower with a
priority *offers* to lead, once per election timeout. The leader accepts when the offers have come without a
gap for `STABLE_MS`, each from a node that was up to date. A node that could not lead well makes no offer.

A node that fails to take over, or soon loses leadership again, must wait twice as long each time. Otherwise a
flapping node would interrupt the cluster again and again. Every node counts these failures for itself.

An operator's choice comes first. After a transfer to a named node, that node leads until the next election.
After a transfer without a name, the former leader makes no offer until it restarts or leads again.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from ironkv.errors import NotAvailable
from ironkv.replication import messages
from ironkv.replication.group import Group
from ironkv.replication.messages import Message

log = logging.getLogger(__name__)

STABLE_MS: Final = 10_000.0
"""Time for which a preferred node must be up to date before it takes over."""
DOUBLINGS_MAX: Final = 6
"""Number of failures after which that time grows no further: it is then about ten minutes."""
FORGIVEN_MS: Final = 600_000.0
"""Time as leader after which a node's failures are forgotten."""


@dataclass(slots=True)
class _OfferSeries:
    """Unbroken series of offers of one follower."""

    priority: int
    due_ms: float
    """Steady time from which the follower may take over."""
    heard_ms: float
    commit: int
    """Leader's commit index at `heard_ms`. By its next offer, the follower must have reached it."""


class Priority:
    """Offers of this node, and those that it gets as leader."""

    def __init__(self, group: Group, is_warming_up: Callable[[], bool]) -> None:
        self._group = group
        self._is_warming_up = is_warming_up
        self._me = group.settings.node.id
        self._gap_ms = 2.0 * group.settings.raft.election_timeout_ms
        self._offers: dict[str, _OfferSeries] = {}
        self._failures: dict[str, int] = {}
        self._reign: tuple[str, int, float] | None = None
        """Last known leader, its term, and the steady time in ms since which it is known."""
        self._tried: str | None = None
        """Node to which this leader has begun to hand over."""
        self._chosen: tuple[str, int] | None = None
        """Leader that an operator has named, and its term."""
        self._is_drained = False
        self._is_stopping = False
        group.channel.on((messages.OFFER,), self._on_offer)
        group.channel.on((messages.CHOSEN,), self._on_chosen)
        group.events.transfer_ordered.subscribe(self._on_order)
        group.events.role_changed.subscribe(self._on_role_changed)
        group.events.peer_lost.subscribe(lambda peer: self._offers.pop(peer, None))
        group.cron.every(group.settings.raft.election_timeout_ms / 1000, self._run_periodic)

    def leave(self) -> None:
        """Neither take the leadership nor pass it on by priority, because this node is about to stop."""
        self._is_stopping = True
        self._tell_leader()

    def _run_periodic(self) -> None:
        group = self._group
        if group.leading and not group.driver.transferring:  # so any transfer has failed
            self._is_drained = False
            if self._chosen != (self._me, group.driver.core.term):
                self._chosen = None
            if self._tried is not None:
                self._count_failure(self._tried)
                self._tried = None
        self._tell_leader()

    def _on_role_changed(self) -> None:
        core = self._group.driver.core
        now = self._group.scheduler.steady_ms()
        self._offers.clear()
        if core.leader is None or (self._reign is not None and self._reign[:2] == (core.leader, core.term)):
            return
        if self._reign is not None:
            former, _, since = self._reign
            if now - since < FORGIVEN_MS:
                self._count_failure(former)
            else:
                self._failures.pop(former, None)
        if self._tried not in (None, core.leader):
            self._count_failure(self._tried)
        self._reign = (core.leader, core.term, now)
        self._tried = None
        self._tell_leader()

    def _count_failure(self, node: str) -> None:
        self._failures[node] = min(self._failures.get(node, 0) + 1, DOUBLINGS_MAX)
        self._offers.pop(node, None)

    def _on_order(self, target: str | None) -> None:
        """Remember an operator's transfer, which this leader has just begun."""
        if target is None:
            self._is_drained = True
        else:
            self._chosen = target, self._group.driver.core.term + (target != self._me)

    # -- on a follower

    def _tell_leader(self) -> None:
        group = self._group
        leader = None if group.loading else group.leader_to_ask()
        if leader is None or leader == self._me or not group.links.online(leader):
            return
        term = group.driver.core.term
        priority = group.settings.raft.priority
        if self._chosen == (leader, term):  # repeated, because a broken connection loses messages
            group.channel.send(leader, [messages.CHOSEN, term])
        elif priority:
            offered = priority if self._could_lead() else 0
            group.channel.send(leader, [messages.OFFER, offered, group.machine.applied])

    def _could_lead(self) -> bool:
        group = self._group
        is_leaving = self._is_drained or self._is_stopping
        is_fit = group.is_serving and not self._is_warming_up() and not group.persistence.disk.lacking
        return is_fit and not is_leaving

    # -- on the leader

    def _on_chosen(self, peer: str, message: Message) -> None:
        if self._group.leading and message[1] == self._group.driver.core.term:
            self._chosen = self._me, message[1]

    def _on_offer(self, peer: str, message: Message) -> None:
        group = self._group
        core = self._group.driver.core
        priority = int(message[1])
        applied = int(message[2])
        now = group.scheduler.steady_ms()
        progress = core.followers.get(peer)
        last = self._offers.pop(peer, None)
        if progress is None or progress.recovering_since or peer not in core.configuration.voters:
            return
        if priority <= group.settings.raft.priority:
            return
        if last and now - last.heard_ms <= self._gap_ms and min(applied, progress.match) >= last.commit:
            due_ms = last.due_ms
        else:
            due_ms = now + STABLE_MS * 2 ** max(self._failures.get(peer, 0) - 1, 0)
        self._offers[peer] = _OfferSeries(priority, due_ms, now, core.commit)
        if now >= due_ms and not self._is_outbid(priority, now) and self._may_hand_over():
            with contextlib.suppress(NotAvailable):
                core.successor(peer, now)
                log.info("%s is up to date and has the higher raft.priority %d", peer, priority)
                self._tried = peer
                group.scheduler.guard(group.driver.transfer, peer)

    def _is_outbid(self, priority: int, now: float) -> bool:
        """Return whether a node with an even higher priority will soon be ready to take over."""
        return any(
            each.priority > priority and each.due_ms - self._gap_ms <= now <= each.heard_ms + self._gap_ms
            for each in self._offers.values()
        )

    def _may_hand_over(self) -> bool:
        """Return False while a transfer would undo an operator's choice, or make work begin again."""
        group = self._group
        core = self._group.driver.core
        upstream = self._group.keyspace.upstream
        return not (
            self._chosen == (self._me, core.term)
            or self._is_stopping
            or self._tried is not None
            or group.driver.transferring
            or group.abort_hold is not None
            or group.membership.is_busy
            or (upstream is not None and upstream.is_transferring)
        )
