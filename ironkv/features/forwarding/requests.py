"""Forwarded requests: the members of a request group. The leader sends one reply for each of them.

A transaction is one member. This node queues its commands, and the leader only gets them as a list, which it
runs as if EXEC had arrived. So a group can be cut between any two members: by a failover, by a refusal, or by
a limit. If MULTI and the queued commands were members of their own, a cut could leave commands without their
MULTI, and the next leader would run them one by one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import QUEUED
from ironkv.resp.replies import OK
from ironkv.resp.spans import ReplySplitter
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
        """Its form in the message RUN."""
        return self.args

    @property
    def has_effects(self) -> bool:
        return writes(self.command)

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
    """Commands that this node answers, by position. A transaction with any is alone in its group."""
    selection: Selection | None = None
    """Reader of the replies to its SELECTs; None without any. Such a transaction is alone in its group."""

    @property
    def sent(self) -> list[Args]:
        """Its form in the message RUN."""
        return [args for _, args in self.commands]

    @property
    def has_effects(self) -> bool:
        return any(writes(command) or command.publishes for command, _ in self.commands)

    @property
    def is_read(self) -> bool:
        return not self.has_effects


ForwardedRequest: TypeAlias = ForwardedCommand | ForwardedTransaction


class Selection:
    """Database that a transaction has selected on the leader.

    Only a reply tells whether its SELECT has happened, because the leader may know newer permissions than
    this node. The reply to EXEC may be far larger than the memory, so it is read in parts, and is not kept.
    """

    __slots__ = ("_commands", "_splitter", "database")

    def __init__(self, commands: list[tuple[Command, Args]]) -> None:
        self._commands = iter(commands)
        """Commands whose replies are still to come."""
        self._splitter: ReplySplitter | None = None
        """None until the array of replies has begun."""
        self.database: int | None = None
        """Index of the last successful SELECT so far; None without one."""

    def read(self, data: bytes) -> None:
        """Take the next bytes of the reply to EXEC. The first call must include its whole first line."""
        if self._splitter is None:
            if not has_run(data):
                return
            self._splitter = ReplySplitter()
            data = data[data.index(b"\n") + 1 :]
        for wire, (command, args) in zip(self._splitter.split(data), self._commands, strict=False):
            if command.name == "SELECT" and wire == OK.wire:
                self.database = database_index(args[1])
        self._splitter.take()  # this drops only whole lines, so never a part of an OK


def has_run(reply: bytes) -> bool:
    """Return whether an encoded reply to EXEC is an array. Otherwise it is null (*-1) or an error."""
    return reply.startswith(b"*") and not reply.startswith(b"*-")


class QueuedReplies:
    """Replies to MULTI and to the queued commands, which this node puts between the leader's replies.

    A transaction at the beginning of a group has had these replies already. Those of a later one must follow
    the reply to the member in front of it. Every reply to the group must therefore pass this object exactly
    once, whether it comes from the leader, from a session or from this node.
    """

    __slots__ = ("_owed", "_splitter")

    def __init__(self, later: Sequence[ForwardedRequest]) -> None:
        """Prepare the replies for the members of a group behind the first one."""
        self._splitter = ReplySplitter()
        self._owed = deque[bytes]()
        """What follows the reply to each member, as far as that reply is still to come."""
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
