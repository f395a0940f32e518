"""Ballot: each node tells the leader what its files say, as a *vote*, so that a majority can decide."""

from collections.abc import Callable
from math import inf
from typing import Final

from ironkv.replication.events import Event
from ironkv.replication.group import Group
from ironkv.replication.peers.channel import PeerMessage
from ironkv.replication.writes.batch import ReplyReceiver

VOTE_EVERY_S: Final = 1.0
"""Seconds after which a vote is repeated, because a broken connection drops it."""
EXPECTED_S: Final = 2 * VOTE_EVERY_S
"""Seconds after a started node has found its first leader for which it expects the adoption of its edit."""


class Ballot[Message: PeerMessage, Vote]:
    """The votes of one kind. `own` returns this node's message, and `read` turns a message into a vote."""

    def __init__(
        self, group: Group, kind: type[Message], own: Callable[[], Message], read: Callable[[Message], Vote]
    ) -> None:
        self._group = group
        self._own = own
        self._read = read
        self.votes: dict[str, Vote] = {}
        """Last vote of each connected peer."""
        self.changed: Event[[]] = Event()
        """A peer has a new vote."""
        self.entry = ReplyReceiver()
        """Receiver for the entry that adopts the votes."""
        self._voted_to: str | None = None
        self._voted_at_s = -inf
        self._expected_until_s = inf
        group.events.peer_connected.subscribe(self._forget)
        group.events.peer_lost.subscribe(self._forget)
        group.channel.on(kind, self._on_vote)

    @property
    def voters(self) -> frozenset[str]:
        return frozenset(self._group.driver.core.configuration.voters or {self._group.settings.node.id})

    @property
    def may_count(self) -> bool:
        """Whether this node leads, and no adoption can be on its way through the log."""
        driver = self._group.driver
        return self._group.leading and not self.entry.pending and driver.applied_term == driver.core.term

    @property
    def expects_adoption(self) -> bool:
        """Whether this node has only just started, so that the other nodes' votes may still be missing."""
        return self._group.cron.now_s < self._expected_until_s

    def note_leader(self) -> None:
        """Start the time of `expects_adoption` if this node knows its first leader. Call this regularly."""
        group = self._group
        if self._expected_until_s == inf and not group.loading and group.leader() is not None:
            self._expected_until_s = group.cron.now_s + EXPECTED_S

    def vote_if_due(self) -> None:
        """Send this follower's vote if the leader is new, or has not got it for a while."""
        group = self._group
        if group.leading or (leader := group.leader()) is None:
            return
        is_due = leader != self._voted_to or group.cron.now_s - self._voted_at_s >= VOTE_EVERY_S
        if is_due and group.links.online(leader):
            self._voted_to = leader
            self._voted_at_s = group.cron.now_s
            self.send(leader)

    def send(self, peer: str) -> None:
        self._group.channel.send(peer, self._own())

    def _on_vote(self, peer: str, message: Message) -> None:
        vote = self._read(message)
        if vote != self.votes.get(peer):
            self.votes[peer] = vote
            self.changed()

    def _forget(self, peer: str) -> None:
        """Forget a peer's vote, because the peer may come back with other files."""
        self.votes.pop(peer, None)
        if peer == self._voted_to:  # that node has forgotten this one's vote, too
            self._voted_to = None
