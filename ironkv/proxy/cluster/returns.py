"""The returns that a proxy owes for clients that have left, and asks each new leader for.

The client is gone, and so is its link. So the requests use a link of their own, without a login
(`features.returns.leader`). A request may be repeated at will.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from ironkv.proxy.cluster.leader_tracker import LeaderTracker
from ironkv.proxy.cluster.link import LinkOwner, NodeLink, ProxyNetwork
from ironkv.proxy.cluster.session import OpenRequestGroup, ProxySession
from ironkv.proxy.replies import OK
from ironkv.state.commands.table import Args
from ironkv.state.tables.feature_level import RETURNED_POPS

PAUSE_S: Final = 0.1
"""Seconds before a refused request is sent again."""
REPEAT_S: Final = 10.0
"""Seconds without a reply after which the link may be dead, and is replaced."""
IDLE_S: Final = 1.0
"""Seconds after the last request for which the link stays open."""


class ProxyReturns(LinkOwner):
    """Requests for one shard that no leader has settled yet. They are sent one at a time."""

    def __init__(self, network: ProxyNetwork, tracker: LeaderTracker, session: ProxySession) -> None:
        self._network = network
        self._tracker = tracker
        self._session = session
        self._errands: deque[tuple[Args, OpenRequestGroup | None]] = deque()
        """Each request, with the request group whose lane is in use until the request is settled."""
        self._link: NodeLink | None = None
        self._term = 0
        self._is_asking = False
        self._asked_at = 0.0
        self._retry_at = 0.0

    def __len__(self) -> int:
        return len(self._errands)

    def put_back(self, group: OpenRequestGroup, user: bytes) -> None:
        """Undo whatever the pop of a request group has taken, and then free the group's lane."""
        if self._tracker.feature_level < RETURNED_POPS:
            self._session.end_group(group)
            return
        self._errands.append(([*group.request(b"SESSION-RETURN"), user], group))
        self.advance()

    def end_group(self, group: OpenRequestGroup) -> None:
        """Free the lane of a request group, and its large replies (`state.tables.large_replies`)."""
        self._session.end_group(group)
        if group.has_large_reply and group.session and self._tracker.feature_level >= RETURNED_POPS:
            self._errands.append((group.request(b"SESSION-RELEASE"), None))
            self.advance()

    def advance(self) -> None:
        """Send the next request if that is possible. Each tick calls this."""
        if self._link is None and not self._errands:
            return
        now = self._tracker.now
        leader = self._tracker.leader
        has_moved = leader is not None and leader.term != self._term
        if has_moved or now - self._asked_at >= (REPEAT_S if self._errands else IDLE_S):
            self.close()
        if leader is None or self._is_asking or not self._errands or now < self._retry_at:
            return
        if self._link is None:
            self._link = NodeLink(self._network, leader.address, self)
            self._term = leader.term
        self._is_asking = True
        self._asked_at = now
        self._link.ask(self._errands[0][0], self._on_answer)

    def _on_answer(self, wire: bytes) -> None:
        self._is_asking = False
        if wire != OK and self._tracker.feature_level >= RETURNED_POPS:  # or an older backup was restored
            self._errands.rotate(-1)  # a frozen slot must not hold up the other keys
            self._retry_at = self._tracker.now + PAUSE_S
            return
        _, group = self._errands.popleft()
        if group is not None:
            self._session.end_group(group)
        self.advance()

    def on_lost(self, error: Exception | None) -> None:
        self.close()
        self._retry_at = self._tracker.now + PAUSE_S

    def close(self) -> None:
        """Close the link. The requests stay."""
        if self._link is not None:
            self._link.abort()
        self._link = None
        self._is_asking = False


@dataclass(slots=True)
class ProxiedPop:
    """A pop in the proxy's session, whose lane stays in use until it is settled. Implements `TakenPop`."""

    returns: ProxyReturns
    group: OpenRequestGroup
    user: bytes

    @property
    def has_large_reply(self) -> bool:
        return self.group.has_large_reply

    def put_back(self) -> None:
        self.returns.put_back(self.group, self.user)

    def leave_taken(self) -> None:
        self.returns.end_group(self.group)
