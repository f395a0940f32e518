"""The returns that a node owes for its own clients. It asks each new leader until one has answered.

That includes the pops which this node has run as leader, because it may lose the leadership before their
return is committed.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from typing import ClassVar, Final

from ironkv.features.returns import messages
from ironkv.replication.group import Group
from ironkv.resp.replies import Popped, encode
from ironkv.state.tables.sessions import Ticket

REPEAT_MS: Final = 10_000.0
"""Time after which a request is sent to the same leader again, if there was no answer."""


@dataclass(slots=True)
class _Errand:
    request: messages.Request
    on_done: Callable[[], None] | None
    asked: tuple[str, int] | None = None
    """Leader and term that have the request; None if it must be sent."""
    asked_at_ms: float = 0.0


class PendingReturns:
    """Requests of this node that no leader has settled yet."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._errands: dict[int, _Errand] = {}
        # A late answer for this node's previous process must not settle another request.
        self._serials = count(random.SystemRandom().randrange(1 << 62))
        group.channel.on(messages.Settled, self._on_settled)
        group.events.peer_lost.subscribe(self._on_peer_lost)
        group.cron.every(0.0, self._ask_for_all)

    def __len__(self) -> int:
        return len(self._errands)

    def return_own(self, reply: Popped) -> None:
        """Put back the elements in a reply that this node has computed."""
        self._add(messages.ReturnOwn(next(self._serials), reply.origin, encode(reply)))

    def return_forwarded(self, ticket: Ticket, user: bytes, on_done: Callable[[], None]) -> None:
        """Put back whatever a forwarded pop has taken. The ticket's lane is in use until `on_done`."""
        self._add(messages.ReturnForwarded(next(self._serials), ticket, user), on_done)

    def release(self, ticket: Ticket) -> None:
        """Let the replicas free the large replies of a request group."""
        self._add(messages.RepliesReceived(next(self._serials), ticket))

    def _add(self, request: messages.Request, on_done: Callable[[], None] | None = None) -> None:
        errand = self._errands[request.serial] = _Errand(request, on_done)
        self._ask(errand)

    def _ask_for_all(self) -> None:
        for errand in self._errands.values():
            self._ask(errand)

    def _ask(self, errand: _Errand) -> None:
        group = self._group
        leader = group.settings.node.id if group.leading else group.leader_to_ask()
        if leader is None or not (group.leading or group.links.online(leader)):
            return
        asked = leader, group.driver.core.term
        now_ms = group.scheduler.monotonic_ms()
        if errand.asked != asked or now_ms >= errand.asked_at_ms + REPEAT_MS:
            errand.asked = asked
            errand.asked_at_ms = now_ms
            group.channel.send(leader, errand.request)

    def _on_settled(self, peer: str, answer: messages.Settled) -> None:
        errand = self._errands.get(answer.serial)
        if errand is None:
            return
        errand.asked = None
        if answer.is_done:
            del self._errands[answer.serial]
            if errand.on_done is not None:
                errand.on_done()

    def _on_peer_lost(self, peer: str) -> None:
        for errand in self._errands.values():
            if errand.asked is not None and errand.asked[0] == peer:
                errand.asked = None


@dataclass(slots=True)
class OwnPop:
    """A pop that this node has run for one of its own clients. Implements `TakenPop`."""

    returns: PendingReturns
    reply: Popped
    has_large_reply: ClassVar = False

    def put_back(self) -> None:
        self.returns.return_own(self.reply)

    def leave_taken(self) -> None:
        pass
