"""Leader's side of forwarding: remote connections, which stand for clients of other nodes.

A remote connection is a connection without a socket. Its requests come in runs, one at a time, over the link
from the client's node, and its output goes back there. So every state of a connection, such as a watch or a
blocking pop, works as usual. Both nodes check the permissions, because the leader knows of changes first.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, cast

from ironkv.errors import CommandError, NoRoom, NotAvailable
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.forwarding.follower import Forwarding
from ironkv.features.sessions.request_groups import DividedGroup
from ironkv.features.sessions.sessions import NO_SESSION, SessionManager
from ironkv.features.transactions.transactions import Transactions
from ironkv.replication.messages import (
    ACK,
    BLOCKED,
    CLOSE,
    CLOSED,
    DONE,
    EOF,
    INTERRUPTED,
    LEAVING,
    LEFT,
    NEW,
    OPEN,
    OPENED,
    PART,
    REFUSED,
    RESUME,
    RESUMED,
    RUN,
    TO_LEADER,
    TRANSACTION,
    UNBLOCK,
    UNWATCH,
    Message,
)
from ironkv.resp.replies import NULL_ARRAY, OK, Reply
from ironkv.server.client import OUT_SLICE, Client
from ironkv.server.connection import Connection
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.commands.blocking import UNBLOCKED
from ironkv.state.commands.table import Args
from ironkv.state.commands.transactions import EXEC
from ironkv.state.tables.sessions import Ticket

if TYPE_CHECKING:
    import asyncio


class RemoteConnection(Connection):
    """Client connection of another node, as the leader sees it."""

    def __init__(self, remotes: RemoteConnections, peer: str, number: int) -> None:
        super().__init__(remotes.server)
        self.remotes = remotes
        self.peer = peer
        self.number = number
        self.attach(cast("asyncio.Transport", _ChannelTransport(self)))
        self.run = 0
        """Number of the current run; 0 for none."""
        self.parts: list[bytes] = []
        """Replies of the current run that are not sent yet."""
        self.unread = 0
        """Bytes of replies that the client has not read, as far as the leader knows."""
        self.names_index = False
        """Whether the replies of this run tell the applied index, which the client's node waits for."""
        self._refused = 0
        """Number of replies in this run that say that nothing was done."""
        self._mixed = False
        """True if another reply came after one of these."""

    @property
    def origin_node(self) -> str:
        return self.peer

    def begin(self, run: int, requests: list[Args], size: int) -> None:
        """Run requests of `size` bytes. The previous run must be finished."""
        self.run = run
        self._refused = 0
        self._mixed = False
        self.unread = 0
        if self.enqueue(requests, size):
            self.server.loop.run(self)
        self.schedule_flush()
        self.server.group.wake()

    # -- replies

    def answer(self, reply: Reply) -> int:
        if type(reply) is NotAvailable:  # another leader may get the same request
            self._refused += 1
        elif self._refused:
            self._mixed = True
        return super().answer(reply)

    def answer_encoded(self, wire: bytes) -> None:
        self._mixed |= self._refused > 0
        super().answer_encoded(wire)

    def deliver(self, settled: list[Reply], skipped: int = 0) -> None:
        if settled[0] is OK or not any(isinstance(reply, NotAvailable) for reply in settled):
            self._mixed |= self._refused > 0
            super().deliver(settled, skipped)
            return
        for position, reply in enumerate(settled, skipped):  # alone, so that `answer` sees each
            self._mixed |= reply is OK and self._refused > 0
            super().deliver([reply], position)

    def flush(self) -> None:
        super().flush()
        if self.is_finished and not self.is_running:
            self.finish()

    def finish(self) -> None:
        """Send the rest of the replies and end the run."""
        if self.run:
            refused = 0 if self._mixed else self._refused
            self._send([DONE, self.number, self.run, refused, b"".join(self.parts), *self._index()])
            self.parts.clear()
            self.run = 0

    def _index(self) -> list[int]:
        if not self.names_index:
            return []
        self.server.group.driver.announce_commit()
        return [self.server.group.machine.applied]

    def write(self, data: bytes) -> None:
        self.parts.append(data)
        self.unread += len(data)
        if self.unread > OUT_SLICE:
            self._send([PART, self.number, self.run, b"".join(self.parts), *self._index()])
            self.parts.clear()
            self.pause_writing()

    def taken(self, size: int) -> None:
        """Subtract the bytes that the client has read, and continue if few are left."""
        self.unread -= size
        if self.unread <= OUT_SLICE:
            self.resume_writing()

    def end(self) -> None:
        """Close the connection from the leader's side after its last reply."""
        if not self.lost:  # else replies are missing, and an unfinished run closes the client's connection
            self.finish()
        self.break_off()

    def break_off(self) -> None:
        self._send([CLOSED, self.number])
        self.remotes.forget(self)

    def interrupt(self) -> None:
        """End the connection, so that the client's node resumes its run."""
        self._send([INTERRUPTED, self.number])
        self.remotes.forget(self)

    def client_ends(self) -> None:
        """Handle the end of the client's requests. A client that only waits is closed."""
        if not self.eof_received():
            self.kill()

    def unblock_as(self, run: int, error: bool) -> None:
        if run == self.run:
            self.unblock(CommandError(UNBLOCKED) if error else NULL_ARRAY)

    def _send(self, message: Message) -> None:
        self.server.group.channel.send(self.peer, message)


class _ChannelTransport:
    """Transport of a remote connection: the part of `asyncio.Transport` that a connection uses."""

    def __init__(self, remote: RemoteConnection) -> None:
        self._remote = remote
        self.write = remote.write
        self.close = remote.end
        self.abort = remote.break_off

    def get_extra_info(self, name: str) -> None:
        return None

    def get_write_buffer_size(self) -> int:
        return self._remote.unread if self._remote.run else 0  # the end of a run is not acknowledged

    def pause_reading(self) -> None:
        """Do nothing: the next run arrives only after the current one."""

    resume_reading = pause_reading


class RemoteConnections(Feature):
    """Remote connections of all clients that are connected to other nodes."""

    def __init__(
        self,
        server: Server,
        authorizer: Authorizer,
        transactions: Transactions,
        sessions: SessionManager,
        forwarding: Forwarding | None,
    ) -> None:
        """Create an empty set. `forwarding` is None if this node does not forward its own clients."""
        super().__init__(server)
        self._authorizer = authorizer
        self._transactions = transactions
        self._sessions = sessions
        self._forwarding = forwarding
        self.group.channel.on(TO_LEADER, self._on_message)
        self.group.events.peer_lost.subscribe(self._on_peer_lost)
        server.clients.blocked.subscribe(self._on_blocked)
        self._remotes: dict[tuple[str, int], RemoteConnection] = {}
        self._notified: set[str] = set()
        """Nodes that have not confirmed LEAVING yet."""

    def __len__(self) -> int:
        return len(self._remotes)

    def __iter__(self) -> Iterator[RemoteConnection]:
        return iter(self._remotes.values())

    def _on_message(self, peer: str, message: Message) -> None:
        """Handle a message to the leader. Raises ValueError or TypeError if it is malformed."""
        kind, number, *rest = message
        remote = self._remotes.get((peer, number))
        if kind == RUN:
            self._run(peer, number, remote, *rest)
        elif kind == OPEN and self.group.is_member(peer):
            self._sessions.open(partial(self._opened, peer), user=None)
        elif kind == RESUME and self.group.is_member(peer):
            run, ticket, user = rest
            self._sessions.resume(_ticket(*ticket), user, partial(self._resumed, peer, number, run))
        elif kind == LEFT:
            self._notified.discard(peer)
            self.group.wake()
        elif remote is None:
            return
        elif kind == ACK:
            remote.taken(*rest)
        elif kind == UNWATCH:
            self._transactions.unwatch(remote)
        elif kind == EOF:
            remote.client_ends()
        elif kind == UNBLOCK:
            remote.unblock_as(*rest)
        elif kind == CLOSE:
            self.forget(remote)

    def _on_blocked(self, client: Client) -> None:
        if isinstance(client, RemoteConnection) and client.run:
            self.group.channel.send(client.peer, [BLOCKED, client.number, client.run])

    def _opened(self, peer: str, reply: Reply) -> None:
        found = reply if type(reply) is bytes else b"" if isinstance(reply, NoRoom | CommandError) else None
        self.group.channel.send(peer, [OPENED, 0, found])

    def _resumed(self, peer: str, number: int, run: int, reply: Reply) -> None:
        group = self.group
        if isinstance(reply, list | CommandError):
            group.driver.announce_commit()
            kept = reply if type(reply) is list else None
            group.channel.send(peer, [RESUMED, number, run, kept, group.machine.applied])
        else:
            group.channel.send(peer, [REFUSED, number, run])

    def _run(
        self,
        peer: str,
        number: int,
        remote: RemoteConnection | None,
        run: int,
        flags: int,
        database: int,
        proto: int,
        client_info: tuple[bytes, bytes, str],
        requests: list[Args],
        record: tuple[tuple[bytes, int, int], int, int] | None = None,
    ) -> None:
        if any(type(args) is not list or {*map(type, args)} != {bytes} for args in requests):
            raise ValueError("a request must be a list of byte strings")
        if proto not in (2, 3) or (client_info and type(client_info[0]) is not bytes):  # a receipt holds both
            raise ValueError("a run must name a protocol and a user")
        if not (requests or flags & TRANSACTION):  # after WATCH, even an empty transaction goes to the leader
            raise ValueError("a run must hold a request")
        # A node that does not lead refuses the run instead of forwarding it, so that none circles. The
        # requests name their user, so they must come from a member.
        if not self.group.leading or not self.group.is_member(peer) or (remote is None and not flags & NEW):
            self.group.channel.send(peer, [REFUSED, number, run, False])
            return
        if remote is None:
            remote = RemoteConnection(self, peer, number)
            self._remotes[peer, number] = remote
        if client_info:
            remote.user, remote.name, remote.address = client_info
        remote.db_index = database
        remote.proto = proto
        # The client's node has checked its permissions, but its users may be out of date.
        self._authorizer.renew_guard(remote)
        remote.leave(DividedGroup)
        remote.names_index = record is not None
        if record is not None:
            ticket = _ticket(*record[0])
            term = record[1]
            count = record[2]
            if (error := self._sessions.begin(remote, ticket, term, count, remote.interrupt)) is not None:
                self.group.channel.send(peer, [REFUSED, number, run, error is NO_SESSION])
                return
            self._sessions.of_members[peer] = ticket.session
        size = sum(len(argument) for args in requests for argument in args)
        if flags & TRANSACTION:
            self._transactions.load(remote, requests)
            requests = [[EXEC]]
        remote.begin(run, requests, size)

    def forget(self, remote: RemoteConnection) -> None:
        """Drop a connection after its client has disconnected, or when this node closes it."""
        if self._remotes.pop((remote.peer, remote.number), None) is not None:
            remote.run = 0
            remote.connection_lost(None)

    def _on_peer_lost(self, peer: str) -> None:
        """Drop the connections of a node after its connection broke, because messages may be missing."""
        self._notified.discard(peer)
        for remote in [remote for key, remote in self._remotes.items() if key[0] == peer]:
            self.forget(remote)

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
        running = any(remote.run and not remote.blocked for remote in self._remotes.values())
        return not (self._notified or running) and forwarding.idle

    @property
    def idle(self) -> bool:
        """Return whether all requests are answered after `leave` and no more can arrive."""
        if self._notified or any(remote.run for remote in self._remotes.values()):
            return False
        forwarding = self._forwarding
        return forwarding is None or forwarding.idle


def _ticket(session: bytes, slot: int, run: int) -> Ticket:
    """Return the ticket in a message. Raises TypeError, because it would enter the log."""
    if (type(session), type(slot), type(run)) != (bytes, int, int):
        raise TypeError("a ticket consists of a byte string and two integers")
    return Ticket(session, slot, run)
