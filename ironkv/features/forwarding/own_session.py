"""Own session: the session for the runs that this node forwards (`features.sessions`), and its slots."""

from __future__ import annotations

from typing import Final

from ironkv.replication import messages
from ironkv.replication.group import Group
from ironkv.state.tables.feature_level import SESSIONS
from ironkv.state.tables.sessions import Ticket

WITHOUT_MS: Final = 1_000.0
"""Time for which runs go without a session after the leader had no room for one. Deletes may free it."""


class OwnSession:
    """Session of this node. It is opened for the first run that writes."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._id = b""
        self._free: list[int] = []
        self._slots = self._runs = 0
        self._asked: tuple[str, int] | None = None
        """Leader and term that were asked for a session, until the answer arrives."""
        self._without_until_ms = 0.0
        group.events.peer_lost.subscribe(self._on_peer_lost)

    def is_ready(self, leader: str) -> bool:
        """Return whether a run that writes may be sent now. If not, ask the leader for a session."""
        group = self._group
        if self._id or group.keyspace.feature_level < SESSIONS:
            return True
        if group.scheduler.steady_ms() < self._without_until_ms:
            return True
        if self._asked != (leader, group.driver.core.term):
            self._asked = leader, group.driver.core.term
            group.channel.send(leader, [messages.OPEN, 0])
        return False

    def opened(self, session: bytes | None) -> None:
        """Handle the leader's answer: the id, empty if it has no room, or None if it does not lead."""
        self._asked = None
        if session == b"":
            self._without_until_ms = self._group.scheduler.steady_ms() + WITHOUT_MS
        self._id = self._id or session or b""

    def _on_peer_lost(self, peer: str) -> None:
        self._asked = None

    def take(self) -> Ticket | None:
        """Return the ticket for a new run, or None without a session."""
        if not self._id:
            return None
        if not self._free:
            self._free.append(self._slots)
            self._slots += 1
        self._runs += 1
        return Ticket(self._id, self._free.pop(), self._runs)

    def release(self, ticket: Ticket) -> None:
        """Free the slot of a run whose replies are no longer needed."""
        self._free.append(ticket.lane)

    def ended(self, ticket: Ticket) -> None:
        """Forget the session of a ticket, which the leader does not know."""
        if ticket.session == self._id:
            self._id = b""
