"""Forwarded client: the state of a client whose requests this node has passed to a leader."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from ironkv.commands.table import Args, Command
from ironkv.commands.transactions import Unlogged
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.replication import messages
from ironkv.replication.messages import Message
from ironkv.server.client import Client
from ironkv.server.states import State


class ForwardedClient(State):
    """Forwarded requests of one client, and its session on the leader."""

    survives_reset = True

    def __init__(
        self, client: Client, send: Callable[[str, Message], None], drop: Callable[[ForwardedClient], None]
    ) -> None:
        """Create the state. `send` reaches a node, and `drop` is called once the client is gone."""
        self._send = send
        self._drop = drop
        self.client = client
        self.peer = ""
        """Node that has the session."""
        self.number = 0
        """Number of the session; 0 for none."""
        self.user = b""
        """User of the session on the leader."""
        self.run = 0
        self.commands: list[tuple[Command, Args]] = []
        """Requests of the current run that are not answered."""
        self.queue: TransactionQueue | None = None
        """Transaction that the current run consists of, or None."""
        self.blocks = False
        """True if the run may block."""
        self.deadline = 0.0
        """End of the search for a leader, in steady-clock milliseconds."""
        self.moved_at: float | None = None
        """Time at which another node was first seen to lead, in steady-clock milliseconds."""
        self.watches = False
        """True if the run is a WATCH."""
        self.cached_keys: list[bytes] = []
        """Keys that the client may cache from the replies of the run."""
        self.watching = False
        self.watch_lost = False
        self.unacknowledged = 0
        self.done = False
        """True if all replies of the run have arrived. They may still wait in `held`."""
        self.held: deque[Callable[[], None]] = deque()
        """Handlers for received replies, in order.

        Each runs once this node has applied the writes behind them.
        """
        self.own: dict[int, Unlogged] = {}
        """Commands of the current transaction that this node answers, by position."""
        self.parts: list[bytes] = []
        """Replies of that transaction so far."""

    @property
    def count(self) -> int:
        """Return the number of owed replies; 0 without a run. A transaction owes one, even if it is empty."""
        return 1 if self.queue is not None else len(self.commands)

    def unwatch(self) -> None:
        if self.watching and self.number:
            self._send(self.peer, [messages.UNWATCH, self.number])
        self.watching = self.watch_lost = False

    def on_end_of_input(self, client: Client) -> None:
        if self.blocks and self.number:
            self._send(self.peer, [messages.EOF, self.number])

    def on_drain(self, client: Client) -> None:
        """Acknowledge replies to the leader once the client's socket has taken them."""
        if self.unacknowledged and self.number and not client.is_slow:
            self._send(self.peer, [messages.ACK, self.number, self.unacknowledged])
            self.unacknowledged = 0

    def on_leave(self, client: Client) -> None:
        self._drop(self)

    def drop_session(self) -> None:
        self.number = 0
        if self.watching:
            self.watching, self.watch_lost = False, True
