"""The two kinds of request that a follower forwards to the leader: a command, and a whole transaction.

Consecutive requests of one client are forwarded together as a *request group*, and the leader sends one reply
for each *member* of the group. A failover, a rejection or a size limit can cut a group between any two
members. That is why a whole transaction is a single member. If MULTI, `INCR a`, `INCR b` and EXEC were four
members, a cut after MULTI would send the two INCRs to the next leader as separate commands. So the follower
queues the commands itself, and the leader gets them as one list, which it runs as if EXEC had arrived.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import QUEUED
from ironkv.resp.exec_items import NO_ITEM, ExecItems
from ironkv.resp.replies import OK, encode
from ironkv.resp.spans import ReplySplitter
from ironkv.server.client import Client
from ironkv.state.commands.arguments import database_index
from ironkv.state.commands.table import READ, WRITE, Args, Command
from ironkv.state.commands.transactions import Unlogged

CONFIG_SET: Final = "CONFIG|SET"


def writes(command: Command) -> bool:
    """Return whether a forwarded command may be logged."""
    return command.route is WRITE or command.name == CONFIG_SET


@dataclass(slots=True, eq=False)
class ForwardedCommand:
    """Request outside of a transaction."""

    command: Command
    args: Args

    @property
    def commands(self) -> list[tuple[Command, Args]]:
        return [(self.command, self.args)]

    @property
    def sent(self) -> Args:
        """The request as the message RUN holds it."""
        return self.args

    @property
    def has_effects(self) -> bool:
        return writes(self.command) or self.command.publishes

    @property
    def is_read(self) -> bool:
        return self.command.route is READ


@dataclass(slots=True, eq=False)
class ForwardedTransaction:
    """Transaction that this node has queued. The leader's reply is that to EXEC."""

    queue: TransactionQueue
    commands: list[tuple[Command, Args]]
    """The queued commands as the leader gets them, with a PING in place of each of `answered_here`."""
    answered_here: dict[int, Unlogged] = field(default_factory=dict)
    """Commands that this node answers, by position. A transaction with any is sent alone."""
    selection: Selection | None = None
    """Reader of the replies to its SELECTs; None without any. Such a transaction is sent alone."""
    items: ExecItems = field(default_factory=ExecItems)
    """Position in the leader's reply, for `with_own_replies`."""

    def with_own_replies(self, data: bytes, client: Client) -> bytes:
        """Return the next bytes of the reply to EXEC, and run the commands of `answered_here` among them."""
        if not self.answered_here:
            return data
        pieces = []
        for position, wire in self.items.split(data):
            if (command := self.answered_here.get(position)) is None:
                pieces.append(wire)
            else:
                reply = command.answer(client.clients.group.keyspace.database(0), 0)
                pieces.append(encode(reply, client.proto))
        return b"".join(pieces)

    @property
    def sent(self) -> list[Args]:
        """The transaction as the message RUN holds it."""
        return [args for _, args in self.commands]

    @property
    def has_effects(self) -> bool:
        return any(writes(command) or command.publishes for command, _ in self.commands)

    @property
    def is_read(self) -> bool:
        return not self.has_effects


type ForwardedRequest = ForwardedCommand | ForwardedTransaction


class Selection:
    """Finds out from the leader's reply to EXEC which database a forwarded transaction has selected.

    After MULTI, `SELECT 1`, `SET k v`, EXEC, the follower must switch the client to database 1. But only the
    reply shows whether the SELECT has succeeded, because the leader may know newer permissions than the
    follower. The reply can be too large to hold in memory, so it is examined piece by piece as it passes
    through.
    """

    __slots__ = ("_commands", "_items", "database", "failures")

    def __init__(self, commands: list[tuple[Command, Args]]) -> None:
        self._commands = commands
        self._items = ExecItems()
        self.database: int | None = None
        """Index of the last successful SELECT so far; None without one."""
        self.failures: list[tuple[Command, bytes]] = []
        """Each SELECT that has failed so far, with its encoded error."""

    def read(self, data: bytes) -> None:
        """Take the next bytes of the reply to EXEC. The first call must include its whole first line."""
        for position, wire in self._items.split(data):
            if position == NO_ITEM:
                continue
            command, args = self._commands[position]
            if command.name != "SELECT":
                continue
            if wire == OK.wire:
                self.database = database_index(args[1])
            else:
                self.failures.append((command, wire))


class QueuedReplies:
    """Inserts the OK of MULTI and each QUEUED between the leader's replies to a forwarded pipeline.

    The leader gets a transaction as one request, and sends only the reply to EXEC:

        the client sends     GET a   MULTI  INCR b  EXEC
        the leader answers   "1"                    [1]
        the client gets      "1"     OK     QUEUED  [1]

    If the request group begins with a transaction, the client already has its OK and QUEUED. For later
    transactions, this class finds the right place by counting replies. So every reply to the group must pass
    through it exactly once, whether the reply comes from the leader, was stored in a session, or is an error
    of the follower itself.
    """

    __slots__ = ("_owed", "_splitter")

    def __init__(self, later: Sequence[ForwardedRequest]) -> None:
        """Prepare the replies for the members of a request group behind the first one."""
        self._splitter = ReplySplitter()
        self._owed = deque[bytes]()
        """For each member whose reply is still to come, the bytes to insert behind that reply."""
        for request in later:
            if isinstance(request, ForwardedTransaction):
                self._owed.append(OK.wire + QUEUED.wire * len(request.commands))
            else:
                self._owed.append(b"")
        self._owed.append(b"")

    def insert_into(self, data: bytes) -> bytes:
        """Return what the client gets for the next bytes of replies, which may begin and end anywhere."""
        pieces: list[bytes] = []
        for wire in self._splitter.split(data):
            pieces += wire, self._owed.popleft()
        pieces.append(self._splitter.take())
        return b"".join(pieces)

    def take_next(self) -> bytes:
        """Return what follows a reply that this node has given in place of the leader."""
        return self._owed.popleft()
