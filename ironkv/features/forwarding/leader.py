"""Leader's side of forwarding: sessions of clients that are connected to other nodes.

A session is a connection without a socket. Its requests come in runs, one at a time, over the link from the
client's node, and its output goes back there. So every state of a connection, such as a watch or a blocking
pop, works as usual. Both nodes check the client's permissions, because the leader knows of changes first.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from ironkv.commands.blocking import UNBLOCKED
from ironkv.commands.table import Args
from ironkv.commands.transactions import EXEC
from ironkv.errors import CommandError, NoRoom, NotAvailable
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.blocking.blocking import STEPPED_DOWN
from ironkv.features.forwarding.follower import Forwarding
from ironkv.features.transactions.transactions import Transactions
from ironkv.replication.messages import (
    ACK,
    CLOSE,
    CLOSED,
    DONE,
    EOF,
    LEAVING,
    LEFT,
    NEW,
    PART,
    REFUSED,
    RUN,
    TO_LEADER,
    TRANSACTION,
    UNBLOCK,
    UNWATCH,
    Message,
)
from ironkv.resp.replies import NULL_ARRAY, OK, Reply
from ironkv.server.client import OUT_SLICE
from ironkv.server.connection import Connection
from ironkv.server.feature import Feature
from ironkv.server.server import Server

if TYPE_CHECKING:
    import asyncio


class ForwardedSession(Connection):
    """Client connection of another node, as the leader sees it."""

    def __init__(self, sessions: ForwardedSessions, peer: str, number: int) -> None:
        super().__init__(sessions.server)
        self.sessions, self.peer, self.number = sessions, peer, number
        self.attach(cast("asyncio.Transport", _SessionTransport(self)))
        self.run = 0
        """Number of the current run; 0 for none."""
        self.parts: list[bytes] = []
        """Replies of the current run that are not sent yet."""
        self.unread = 0
        """Bytes of replies that the client has not read, as far as the leader knows."""
        self._refused = 0
        """Number of replies in this run that say that nothing was done."""
        self._mixed = False
        """True if another reply came after one of these."""

    def begin(self, run: int, requests: list[Args], size: int) -> None:
        """Run requests of `size` bytes. The previous run must be finished."""
        self.run, self._refused, self._mixed, self.unread = run, 0, False, 0
        if self.enqueue(requests, size):
            self.server.loop.run(self)
        self.schedule_flush()
        self.server.group.wake()

    # -- replies

    def answer(self, reply: Reply) -> int:
        if self._is_refusal(reply):
            self._refused += 1
        elif self._refused:
            self._mixed = True
        return super().answer(reply)

    def answer_encoded(self, wire: bytes) -> None:
        self._mixed |= self._refused > 0
        super().answer_encoded(wire)

    def _is_refusal(self, reply: Reply) -> bool:
        """Return whether another leader may get the same request."""
        if isinstance(reply, NotAvailable):
            no_room = self.server.admission.no_room
            return type(reply) is not NoRoom and (no_room is None or str(no_room) not in str(reply))
        return isinstance(reply, Exception) and str(reply) == STEPPED_DOWN

    def deliver(self, settled: list[Reply]) -> None:
        if settled[0] is OK or not any(isinstance(reply, NotAvailable) for reply in settled):
            self._mixed |= self._refused > 0
            super().deliver(settled)
            return
        for reply in settled:  # alone, so that `answer` sees each
            self._mixed |= reply is OK and self._refused > 0
            super().deliver([reply])

    def flush(self) -> None:
        super().flush()
        if self.is_finished and not self.is_running:
            self.finish()

    def finish(self) -> None:
        """Send the rest of the replies and end the run."""
        if self.run:
            refused = 0 if self._mixed else self._refused
            self._send([DONE, self.number, self.run, refused, b"".join(self.parts)])
            self.parts.clear()
            self.run = 0

    def write(self, data: bytes) -> None:
        self.parts.append(data)
        self.unread += len(data)
        if self.unread > OUT_SLICE:
            self._send([PART, self.number, self.run, b"".join(self.parts)])
            self.parts.clear()
            self.pause_writing()

    def taken(self, size: int) -> None:
        """Subtract the bytes that the client has read, and continue if few are left."""
        self.unread -= size
        if self.unread <= OUT_SLICE:
            self.resume_writing()

    def end(self) -> None:
        """Close the session from the leader's side after its last reply."""
        if not self.lost:  # else replies are missing, and an unfinished run closes the client's connection
            self.finish()
        self.break_off()

    def break_off(self) -> None:
        self._send([CLOSED, self.number])
        self.sessions.forget(self)

    def client_ends(self) -> None:
        """Handle the end of the client's requests. A client that only waits is closed."""
        if not self.eof_received():
            self.kill()

    def unblock_as(self, run: int, error: bool) -> None:
        if run == self.run:
            self.unblock(CommandError(UNBLOCKED) if error else NULL_ARRAY)

    def _send(self, message: Message) -> None:
        self.server.group.channel.send(self.peer, message)


class _SessionTransport:
    """Transport of a session: the part of `asyncio.Transport` that a connection uses."""

    def __init__(self, session: ForwardedSession) -> None:
        self._session = session
        self.write = session.write
        self.close, self.abort = session.end, session.break_off

    def get_extra_info(self, name: str) -> None:
        return None

    def get_write_buffer_size(self) -> int:
        return self._session.unread if self._session.run else 0  # the end of a run is not acknowledged

    def pause_reading(self) -> None:
        """Do nothing: the next run arrives only after the current one."""

    resume_reading = pause_reading


class ForwardedSessions(Feature):
    """Sessions of all clients that are connected to other nodes."""

    def __init__(
        self,
        server: Server,
        authorizer: Authorizer,
        transactions: Transactions,
        forwarding: Forwarding | None,
    ) -> None:
        """Create an empty set. `forwarding` is None if this node does not forward its own clients."""
        super().__init__(server)
        self._authorizer = authorizer
        self._transactions = transactions
        self._forwarding = forwarding
        self.group.channel.on(TO_LEADER, self._on_message)
        self.group.events.peer_lost.subscribe(self._on_peer_lost)
        self._sessions: dict[tuple[str, int], ForwardedSession] = {}
        self._notified: set[str] = set()
        """Nodes that have not confirmed LEAVING yet."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[ForwardedSession]:
        return iter(self._sessions.values())

    def _on_message(self, peer: str, message: Message) -> None:
        """Handle a message to the leader. Raises ValueError or TypeError if it is malformed."""
        kind, number, *rest = message
        session = self._sessions.get((peer, number))
        if kind == RUN:
            self._run(peer, number, session, *rest)
        elif kind == LEFT:
            self._notified.discard(peer)
            self.group.wake()
        elif session is None:
            return
        elif kind == ACK:
            session.taken(*rest)
        elif kind == UNWATCH:
            self._transactions.unwatch(session)
        elif kind == EOF:
            session.client_ends()
        elif kind == UNBLOCK:
            session.unblock_as(*rest)
        elif kind == CLOSE:
            self.forget(session)

    def _run(
        self,
        peer: str,
        number: int,
        session: ForwardedSession | None,
        run: int,
        flags: int,
        database: int,
        proto: int,
        client_info: tuple[bytes, bytes, str],
        requests: list[Args],
    ) -> None:
        if any(type(args) is not list or {*map(type, args)} != {bytes} for args in requests):
            raise ValueError("a request must be a list of byte strings")
        if not (requests or flags & TRANSACTION):  # after WATCH, even an empty transaction goes to the leader
            raise ValueError("a run must hold a request")
        # A node that does not lead refuses the run instead of forwarding it, so that none circles. The
        # requests name their user, so they must come from a member.
        if not self.group.leading or not self.group.is_member(peer) or (session is None and not flags & NEW):
            self.group.channel.send(peer, [REFUSED, number, run])
            return
        if session is None:
            session = ForwardedSession(self, peer, number)
            self._sessions[peer, number] = session
        if client_info:
            session.user, session.name, session.address = client_info
        session.db_index, session.proto = database, proto
        # The client's node has checked its permissions, but its users may be out of date.
        self._authorizer.renew_guard(session)
        size = sum(len(argument) for args in requests for argument in args)
        if flags & TRANSACTION:
            self._transactions.load(session, requests)
            requests = [[EXEC]]
        session.begin(run, requests, size)

    def forget(self, session: ForwardedSession) -> None:
        """Drop a session after its client has disconnected, or when this node closes the session."""
        if self._sessions.pop((session.peer, session.number), None) is not None:
            session.run = 0
            session.connection_lost(None)

    def _on_peer_lost(self, peer: str) -> None:
        """Drop the sessions of a node after its connection broke, because messages may be missing."""
        self._notified.discard(peer)
        for session in [session for key, session in self._sessions.items() if key[0] == peer]:
            self.forget(session)

    def leave(self) -> None:
        """Ask the peers to send their requests to another node, because this one is about to stop."""
        if self._forwarding is None:
            return  # the peers do not forward either
        self._forwarding.leave()
        self._notified = set(self.group.reachable())
        for peer in sorted(self._notified):
            self.group.channel.send(peer, [LEAVING, 0])

    @property
    def settled(self) -> bool:
        """Return whether all requests are answered after `leave`, except for blocked ones."""
        forwarding = self._forwarding
        if forwarding is None:
            return True
        running = any(session.run and not session.blocked for session in self._sessions.values())
        return not (self._notified or running) and forwarding.idle

    @property
    def idle(self) -> bool:
        """Return whether all requests are answered after `leave` and no more can arrive."""
        if self._notified or any(session.run for session in self._sessions.values()):
            return False
        forwarding = self._forwarding
        return forwarding is None or forwarding.idle
