"""Leader's side of forwarding: sessions of clients that are connected to other nodes.

A session is a connection without a socket. Its requests come in runs, one at a time, over the link from the
client's node, and its output goes back there. So every state of a connection, such as a watch or a blocking
pop, works as usual. Both nodes check the client's permissions, because the leader knows of changes first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, cast

from ironkv.commands.client.pause_unblock import UNBLOCKED
from ironkv.errors import CommandError, NoRoom, NotAvailable
from ironkv.resp.parser import Request
from ironkv.resp.replies import NULL_ARRAY, OK, Reply
from ironkv.server.blocking import STEPPED_DOWN
from ironkv.server.client_state import OUT_SLICE
from ironkv.server.connection import Connection
from ironkv.server.forwarding.messages import (
    ACK,
    APPLIED,
    APPLY,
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
    TICK,
    TRANSACTION,
    UNBLOCK,
    UNWATCH,
    SendMessage,
)

if TYPE_CHECKING:
    import asyncio

    from ironkv.server.dispatch import Dispatch


class ForwardedSession(Connection):
    """Client connection of another node, as the leader sees it."""

    def __init__(self, dispatch: Dispatch, sessions: ForwardedSessions, peer: str, number: int) -> None:
        super().__init__(dispatch)
        self.sessions, self.peer, self.number = sessions, peer, number
        self.transport = cast("asyncio.Transport", _SessionTransport(self))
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

    def carry_out(self, run: int, flags: int, requests: list[Request]) -> None:
        """Run requests. The previous run must be finished."""
        dispatch = self.dispatch
        self.run, self._refused, self._mixed, self.unread = run, 0, False, 0
        size = sum(len(argument) for args in requests for argument in args)
        if flags & TRANSACTION:
            dispatch.transactions.load(self, requests)
            requests = [[b"EXEC"]]
        dispatch.run_weighed(self, requests, size)
        dispatch.schedule_flush(self)
        dispatch.server.wake()

    # -- replies

    def answer(self, reply: Reply) -> None:
        if self._is_refusal(reply):
            self._refused += 1
        elif self._refused:
            self._mixed = True
        super().answer(reply)

    def _is_refusal(self, reply: Reply) -> bool:
        """Return whether another leader may get the same request."""
        if isinstance(reply, NotAvailable):
            no_room = self.dispatch.server.no_room
            return type(reply) is not NoRoom and (no_room is None or str(no_room) not in str(reply))
        return isinstance(reply, Exception) and str(reply) == STEPPED_DOWN

    def deliver(self, settled: list[Reply]) -> None:
        if settled[0] is OK or not any(isinstance(reply, NotAvailable) for reply in settled):
            self._mixed |= self._refused > 0
            super().deliver(settled)
            return
        self.replies_delivered(len(settled))
        for reply in settled:
            self.answer(reply)
        self.dispatch.schedule_flush(self)

    def flush(self) -> None:
        super().flush()
        if not (self.pending or self.suspended or self.backlog or self.out):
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

    def _send(self, message: list[Any]) -> None:
        self.sessions.send(self.peer, message)


class _SessionTransport:
    """Transport of a session: the part of `asyncio.Transport` that a connection uses."""

    def __init__(self, session: ForwardedSession) -> None:
        self._session = session
        self.write = session.write
        self.close, self.abort = session.end, session.break_off

    def get_extra_info(self, name: str) -> None:
        return None

    def get_write_buffer_size(self) -> int:
        return self._session.unread

    def pause_reading(self) -> None:
        """Do nothing: the next run arrives only after the current one."""

    resume_reading = pause_reading


class ForwardedSessions:
    """Sessions of all clients that are connected to other nodes."""

    def __init__(self, dispatch: Dispatch, send: SendMessage) -> None:
        self._dispatch = dispatch
        self.send = send
        self._sessions: dict[tuple[str, int], ForwardedSession] = {}
        self._notified: set[str] = set()
        """Nodes that have not confirmed LEAVING yet."""

    def __len__(self) -> int:
        return len(self._sessions)

    def __iter__(self) -> Iterator[ForwardedSession]:
        return iter(self._sessions.values())

    def arrived(self, peer: str, message: list[Any]) -> None:
        """Handle a message to the leader. Raises ValueError or TypeError if it is malformed."""
        kind, number, *rest = message
        session = self._sessions.get((peer, number))
        if kind in (APPLY, APPLIED):
            self._dispatch.barriers.arrived(peer, kind, number)
        elif kind == RUN:
            self._run(peer, number, session, *rest)
        elif kind == TICK:
            self._dispatch.ticks.on_request(number)
        elif kind == LEFT:
            self._notified.discard(peer)
            self._dispatch.server.wake()
        elif session is None:
            return
        elif kind == ACK:
            session.taken(*rest)
        elif kind == UNWATCH:
            session.unwatch()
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
        client_info: list[Any],
        requests: list[Request],
    ) -> None:
        if any(type(args) is not list or {*map(type, args)} != {bytes} for args in requests):
            raise ValueError("a request must be a list of byte strings")
        if not (requests or flags & TRANSACTION):  # after WATCH, even an empty transaction goes to the leader
            raise ValueError("a run must hold a request")
        server = self._dispatch.server
        # A node that does not lead refuses the run instead of forwarding it: there is at most one hop. The
        # requests name their user, so they must come from a member.
        if not server.leading or not server.is_member(peer) or (session is None and not flags & NEW):
            self.send(peer, [REFUSED, number, run])
            return
        if session is None:
            session = ForwardedSession(self._dispatch, self, peer, number)
            self._sessions[peer, number] = session
        if client_info:
            session.user, session.name, session.address = client_info[0], client_info[1], client_info[2]
        session.db_index, session.proto = database, proto
        # The client's node has checked its permissions, but its users may be out of date.
        session.guard = self._dispatch.authorizer.guard_of(session.user)
        session.carry_out(run, flags, requests)

    def forget(self, session: ForwardedSession) -> None:
        """Drop a session after its client has disconnected, or when this node closes the session."""
        if self._sessions.pop((session.peer, session.number), None) is not None:
            session.run = 0
            session.connection_lost(None)

    def lost(self, peer: str) -> None:
        """Drop the sessions of a node after its connection broke, because messages may be missing."""
        self._notified.discard(peer)
        for session in [session for key, session in self._sessions.items() if key[0] == peer]:
            self.forget(session)

    def leave(self, peers: Iterable[str]) -> None:
        """Ask the peers to send their requests to another node, because this one is about to stop."""
        if self._dispatch.forwarding is None:
            return  # the peers do not forward either
        self._dispatch.forwarding.leave()
        self._notified = set(peers)
        for peer in self._notified:
            self.send(peer, [LEAVING, 0])

    @property
    def settled(self) -> bool:
        """Return whether all requests are answered after `leave`, except for blocked ones."""
        forwarding = self._dispatch.forwarding
        if forwarding is None:
            return True
        running = any(session.run and not session.blocked for session in self._sessions.values())
        return not (self._notified or running) and forwarding.idle

    @property
    def idle(self) -> bool:
        """Return whether all requests are answered after `leave` and no more can arrive."""
        if self._notified or any(session.run for session in self._sessions.values()):
            return False
        forwarding = self._dispatch.forwarding
        return forwarding is None or forwarding.idle
