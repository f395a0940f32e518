"""Forwarded client: the state of a client whose requests this node has passed to a leader."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from ironkv.features.forwarding.grouping import writes
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.repetition import NO_TERMS, Terms
from ironkv.replication import messages
from ironkv.replication.messages import Message
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.states import State
from ironkv.state.commands.table import READ, Args, Command
from ironkv.state.commands.transactions import Unlogged
from ironkv.state.tables.sessions import Ticket


@dataclass(slots=True, eq=False)
class RequestGroup:
    """Requests that go to the leader together, until all of them are answered."""

    commands: list[tuple[Command, Args]]
    """Requests that are not answered."""
    database: int
    finished: Callable[[], None]
    """Called after the last reply."""
    queue: TransactionQueue | None = None
    """Transaction that it consists of, or None."""
    own: dict[int, Unlogged] = field(default_factory=dict)
    """Commands of that transaction that this node answers, by position."""
    cached_keys: list[bytes] = field(default_factory=list)
    """Keys that the client may cache from the replies."""
    user: bytes = b""
    """User that sent it. The client is no longer that user if it was deleted meanwhile."""
    began_ms: float = 0.0
    deadline: float = 0.0
    """End of the search for a leader, in steady-clock milliseconds."""
    ticket: Ticket | None = None
    """Its name in the session, while it may have happened and its replies are not known."""
    term: int = 0
    """Term in which it was sent or resumed; 0 while it waits for a leader."""
    is_running: bool = False
    """Whether the leader of `term` was asked to run it, and has not said that it is blocked."""
    tried_in: Terms = NO_TERMS
    """Terms in which a leader was running it, and did not answer it."""
    moved_at: float | None = None
    """Time since which this node does not know its leader as such, in steady-clock milliseconds."""
    is_done: bool = False
    """Whether all replies have arrived. They may still wait in `held`."""
    held: deque[Callable[[], None]] = field(default_factory=deque)
    """Handlers for received replies, in order. Each runs once this node has applied the writes behind it."""
    parts: list[bytes] = field(default_factory=list)
    """Replies so far of a transaction with `own` commands."""
    passed: int = 0
    """Bytes of replies that the client has got before the rest has arrived."""
    unblocked: tuple[Reply] | None = None
    """(Reply,) of a CLIENT UNBLOCK that no leader has answered yet."""

    @property
    def count(self) -> int:
        """Number of owed replies. A transaction owes one, even if it is empty."""
        return 1 if self.queue is not None else len(self.commands)

    @property
    def recorded(self) -> int:
        """Number of replies up to that of the last write; 0 without a write."""
        last = next((at for at in range(len(self.commands), 0, -1) if writes(self.commands[at - 1][0])), 0)
        return (
            last if self.queue is None else int(last > 0 or any(each.publishes for each, _ in self.commands))
        )

    @property
    def blocks(self) -> bool:
        return self.queue is None and len(self.commands) == 1 and self.commands[0][0].blocks

    @property
    def is_in_flight(self) -> bool:
        return self.term > 0 and not self.is_done

    def is_read(self, position: int) -> bool:
        """Return whether a request only reads. The commands of a transaction are judged together."""
        if self.queue is not None:
            return not self.recorded
        return self.commands[position][0].route is READ


class ForwardedClient(State):
    """Forwarded requests of one client, and its remote connection on the leader."""

    survives_reset = True

    def __init__(
        self, client: Client, send: Callable[[str, Message], None], drop: Callable[[ForwardedClient], None]
    ) -> None:
        """Create the state. `send` reaches a node, and `drop` is called once the client is gone."""
        self._send = send
        self._drop = drop
        self.client = client
        self.peer = ""
        """Node that has the remote connection."""
        self.number = 0
        """Number of the remote connection; 0 for none."""
        self.user = b""
        """User of the remote connection."""
        self.serial = 0
        """Number of the last RUN or RESUME."""
        self.run: RequestGroup | None = None
        self.watching = False
        self.watch_lost = False
        self.unacknowledged = 0

    def unwatch(self) -> None:
        if self.watching and self.number:
            self._send(self.peer, [messages.UNWATCH, self.number])
        self.watching = self.watch_lost = False

    def on_end_of_input(self, client: Client) -> None:
        if self.run is not None and self.run.blocks and self.number:
            self._send(self.peer, [messages.EOF, self.number])

    def on_drain(self, client: Client) -> None:
        """Acknowledge replies to the leader once the client's socket has taken them."""
        if self.unacknowledged and self.number and not client.is_slow:
            self._send(self.peer, [messages.ACK, self.number, self.unacknowledged])
            self.unacknowledged = 0

    def on_leave(self, client: Client) -> None:
        self._drop(self)

    def drop_connection(self) -> None:
        self.number = self.unacknowledged = 0
        if self.watching:
            self.watching = False
            self.watch_lost = True
