"""Cooldown: keeps half of the leader's time for others while clients repeat writes that cannot succeed.

A write that exceeds a limit has held the leader until its trial was ended, by default for seconds. A client
that retries at once would hold the leader all the time. So the time of such a trial is followed by a cooldown
of the same length, in which no similar write is tried:

    new requests        A tried write or a script waits if its client has caused the cooldown. So does one
                        with the same command and first argument, because a retry often uses another
                        connection of a pool.
    waiting requests    They have joined a batch, and would hold up all that follows them. So they are refused
                        if they are from that client, or equal to the request that has failed.

A client may change both its connection and its key, and then nothing tells its writes from those of others.
So after a second failure within one cooldown, all new tried writes and scripts wait. The cooldown ends once
the leader has been free for as long as all its failures took.

Plain writes and reads never wait for a cooldown, unless their transaction is tried for its length.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.replication.batch import Batch, ReplyReceiver
from ironkv.replication.group import Group
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.table import WRITE, Args, Command, find
from ironkv.state.machine.items import NeedsState, RefusedWrite, Transaction, commands_of

if TYPE_CHECKING:
    from ironkv.server.client import Client

WASTED_MIN_NS: Final = 100_000_000
"""Time of a refused request from which a cooldown follows, unless the limit for writes is even lower."""

NOT_TRIED: Final = CommandError(
    "ERR this write was not tried, because the same request or an earlier one of this client has just "
    "exceeded the leader's limits; nothing was done"
)


class FailedTrial(NamedTuple):
    """A request that was refused after a long trial."""

    client: ReplyReceiver
    commands: list[Args]
    """The commands of the request that need a trial."""


class Cooldown:
    """The clients and the requests whose trials have just been wasted."""

    def __init__(self, group: Group, limits: Limits) -> None:
        self._scheduler = group.scheduler
        self._limits = limits
        self.failures: list[FailedTrial] = []
        """Causes of the present cooldown. The list is empty if there is no cooldown."""
        self._until_ms = 0.0
        """Steady time at which the cooldown ends."""
        self._waiting: list[Client] = []

    def note_refusal(self, client: ReplyReceiver, request: Args | Transaction, wasted_ns: int) -> None:
        """Begin or extend a cooldown if a refused request has taken long."""
        if wasted_ns < min(WASTED_MIN_NS, self._limits.write_ns):
            return
        # A trial within a cooldown does not count as a part of it. Two trials of 5 s in a row therefore end
        # the cooldown 20 s after the first one began, and not 15 s.
        wasted_ms = wasted_ns / 1e6
        began_ms = self._scheduler.steady_ms() - wasted_ms
        self._until_ms = max(self._until_ms, began_ms) + 2 * wasted_ms
        if not self.failures:
            self._scheduler.call_later(wasted_ms / 1000, self._end)
        self.failures.append(FailedTrial(client, self._tried_commands(request)))

    def holds(self, client: Client, commands: Iterable[tuple[Command, Args]]) -> bool:
        """Suspend a client until the cooldown ends, if its request must wait. Return whether it must.

        Call this only while there are `failures`.
        """
        tried = self._tried_among(commands)
        if not tried:
            return False
        first = self.failures[0]
        if len(self.failures) == 1 and client is not first.client:
            failed = {(args[0].upper(), *args[1:2]) for args in first.commands}
            if not any((row.wire_name, *args[1:2]) in failed for row, args in tried):
                return False
        client.suspend(self)
        self._waiting.append(client)
        return True

    def refuse_repetitions(self, batch: Batch) -> None:
        """Replace the requests of a batch that must not be tried now by their refusals."""
        clients = {failure.client for failure in self.failures}
        requests = [failure.commands for failure in self.failures]
        positions = (position for position, item in enumerate(batch.items) if type(item) is not int)
        for position, (owner, item, _) in zip(positions, batch.owned(), strict=True):
            request = item.original if isinstance(item, NeedsState) and item.commands() else item
            if isinstance(request, list | Transaction):
                tried = self._tried_commands(request)
                if tried and (owner.origin in clients or tried in requests):
                    batch.replace(position, RefusedWrite(request, NOT_TRIED))

    def _tried_among(self, commands: Iterable[tuple[Command, Args]]) -> list[tuple[Command, Args]]:
        """Return the commands of one request for which it needs a trial."""
        writes = [(row, args) for row, args in commands if row.route is WRITE]
        if self._limits.must_measure(len(writes)):
            return writes
        return [(row, args) for row, args in writes if row.needs_trial(args)]

    def _tried_commands(self, request: Args | Transaction) -> list[Args]:
        commands = ((find(args), args) for args in commands_of(request) if not isinstance(args, int))
        return [args for _, args in self._tried_among(commands)]

    def _end(self) -> None:
        left_ms = self._until_ms - self._scheduler.steady_ms()
        if left_ms >= 1:
            self._scheduler.call_later(left_ms / 1000, self._end)
            return
        self.failures.clear()
        waiting = self._waiting
        self._waiting = []
        for client in waiting:
            if client.waits_for is self:
                client.resume()
