"""Links: sends the node's traffic on its connections with the peers (`peers.connections`).

Raft repeats lost messages, so nothing is queued for an unreachable peer, and little for a peer that does not
read. Forwarded requests and Pub/Sub messages are not repeated, so their senders are told when to wait.
"""

import logging
from collections.abc import Iterable, Iterator
from typing import Any, Final

from ironkv.raft.messages import Message
from ironkv.replication.peers import wire
from ironkv.replication.peers.backlog import must_publishers_wait
from ironkv.replication.peers.connections import Connections
from ironkv.replication.peers.peer_link import AcceptedLink
from ironkv.system import clock
from ironkv.system.hangup import is_delivering
from ironkv.system.keepalive import unacknowledged_s

log = logging.getLogger(__name__)

FORWARDED_QUEUED_MAX: Final = 4 << 20
"""Maximum bytes waiting when forwarded requests or replies are added. The sender keeps the rest."""
PUBLISHED_FRAME: Final = 1 << 20
"""Approximate bytes of published messages in one frame. A longer message has a frame to itself."""
LOG_MISSED_S: Final = 5.0


class Links(Connections):
    """The connections of this node, with a way to send each kind of message on them."""

    learners: frozenset[str] = frozenset()
    """Members that do not vote, including standbys."""
    missed = 0
    """Number of published messages that were not sent to a peer that had stalled or was too slow."""
    _log_missed_at = 0.0

    def send(self, messages: Iterable[Message], cluster_ms: float) -> None:
        """Send each Raft message to the peer in its field `to`, or drop it if that peer is unreachable.

        `cluster_ms` is the leader's time, which travels with the messages, or 0 on a follower.

        Messages are also dropped if there is not enough memory to encode them. Raft sends them again later. A
        leader that is low on memory must not exit just because a follower needs megabytes of entries.
        """
        by_peer: dict[str, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        frame = b""
        packed = None
        for peer, outgoing in by_peer.items():
            link = self._dialled.get(peer) or self._inbound.get(peer) or self._caller(peer)
            if link is not None and link.can_send():
                content = wire.plain(outgoing)
                if content != packed:  # followers usually get the same messages, so reuse the frame
                    try:
                        frame = wire.raft_messages(content, clock.wall_ms(), cluster_ms, self.cluster_id)
                    except MemoryError:
                        continue
                    packed = content
                link.transport.write(frame)

    def send_snapshot_part(self, peer: str, content: list[Any]) -> None:
        """Send a snapshot part. It is dropped if the peer is unreachable or does not read."""
        self.send_frame(peer, wire.snapshot_part(content))

    def send_frame(self, peer: str, frame: bytes) -> bool:
        """Send a frame. Return False if the peer is unreachable or does not read."""
        link = self._dialled.get(peer) or self._inbound.get(peer) or self._caller(peer)
        if link is None or not link.can_send():
            return False
        link.transport.write(frame)
        return True

    def _caller(self, peer: str) -> AcceptedLink | None:
        """Return the connection on which the peer sends, if `replies_to_caller` allows replies there."""
        return self._sending_link(peer) if self._replies_to_caller(peer) else None

    def forward(self, peer: str, frame: bytes) -> bool:
        """Send a frame of `peers.channel`. Return False, without sending, if the caller must try again later.

        That is the case if the peer is not connected, or if so much is unsent that more would delay Raft's
        messages.
        """
        link = self._dialled.get(peer) or self._inbound.get(peer)
        if link is None or link.transport.get_write_buffer_size() > FORWARDED_QUEUED_MAX:
            return False
        link.transport.write(frame)
        return True

    def discard_undelivered(self, peer: str) -> None:
        """Reset the connection that `forward` uses if data is stuck in it, so that the data never arrives.

        A healthy connection is kept, although its last few bytes are often not yet acknowledged. After a
        reset, both nodes report a disconnect, which also empties the queues of the `Channel`.
        """
        link = self._dialled.get(peer) or self._inbound.get(peer)
        if link is not None and (is_delivering(link.transport) or unacknowledged_s(link.transport)):
            link.reset("it has not received a forwarded request whose client has left")

    def publish(self, published: wire.Published) -> None:
        """Send pub/sub messages of this node's clients to every peer, in order.

        A peer that is unreachable, stalled or too slow misses the messages. Each frame carries the number of
        messages published before it, so that the peer notices a gap. With an empty list, only that number is
        sent. The caller must stop publishing while `has_backlog` returns True.
        """
        messages, origin, before = published
        for some in _of_size(messages, PUBLISHED_FRAME) if messages else [messages]:
            frame = wire.published(some, origin, before)
            before += len(some)
            for peer, link in self._dialled.items():
                if not link.backlog.write(frame):
                    self._missed(peer, len(some))

    def has_backlog(self) -> bool:
        """Return whether publishers must wait for a peer that is connecting, or is behind (`backlog`)."""
        voters = self.peers.keys() - self.learners
        backlogs = [link.backlog for peer, link in self._dialled.items() if peer in voters]
        learners = [link.backlog for peer, link in self._dialled.items() if peer not in voters]
        return must_publishers_wait(backlogs, len(voters), learners) or self._is_connecting()

    def _missed(self, peer: str, count: int) -> None:
        now = clock.boot_s()
        self.missed += count
        if count and now >= self._log_missed_at:
            self._log_missed_at = now + LOG_MISSED_S
            log.warning(
                "%s has stalled, or its link is too slow: dropping the pub/sub messages for that node (%d so "
                "far), which will disconnect its subscribers",
                peer,
                self.missed,
            )


def _of_size(
    messages: Iterable[tuple[bool, bytes, bytes]], maximum: int
) -> Iterator[list[tuple[bool, bytes, bytes]]]:
    """Yield the messages in lists of about `maximum` bytes, with at least one message each."""
    some: list[tuple[bool, bytes, bytes]] = []
    size = 0
    for message in messages:
        if some and size + len(message[2]) > maximum:
            yield some
            some = []
            size = 0
        some.append(message)
        size += len(message[1]) + len(message[2]) + 16
    if some:
        yield some
