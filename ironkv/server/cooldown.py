"""Cooldown: keeps half of the leader's time for others while a client repeats writes that cannot succeed.

A write that exceeds a limit has held the leader until its trial was ended, by default for seconds. A client
that retries at once would hold the leader all the time. So the time of such a trial is followed by a cooldown
of the same length, in which no similar write is tried:

    new requests        A tried write or a script waits if its client has caused the cooldown. So does one
                        with the same command and first argument, because a retry often uses another
                        connection of a pool.
    waiting requests    They have joined a batch, and would hold up all that follows them. So they are refused
                        if they are from that client, or equal to the request that has failed.

Plain writes and reads never wait for a cooldown.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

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


class Cooldown:
    """The clients and the requests whose trials have just been wasted."""

    def __init__(self, group: Group, limits: Limits) -> None:
        self._scheduler = group.scheduler
        self._limits = limits
        self.is_active = False
        self._until_ms = 0.0
        """Steady time at which the cooldown ends."""
        self._clients: set[ReplyReceiver] = set()
        self._requests: list[list[Args]] = []
        """Tried commands of each request that has failed."""
        self._waiting: list[Client] = []

    def note_refusal(self, client: ReplyReceiver, request: Args | Transaction, wasted_ns: int) -> None:
        """Begin or extend a cooldown if a refused request has taken long."""
        if wasted_ns < min(WASTED_MIN_NS, self._limits.write_ns):
            return
        self._until_ms = max(self._until_ms, self._scheduler.steady_ms()) + wasted_ns / 1e6
        if not self.is_active:
            self._scheduler.call_later(wasted_ns / 1e9, self._end)
            self.is_active = True
        self._clients.add(client)
        self._requests.append([*_tried_commands(request)])

    def holds(self, client: Client, commands: Iterable[tuple[Command, Args]]) -> bool:
        """Suspend a client until the cooldown ends, if its request must wait. Return whether it must."""
        tried = [(row, args) for row, args in commands if row.route is WRITE and row.needs_trial(args)]
        failed = {(args[0].upper(), *args[1:2]) for request in self._requests for args in request}
        if not any(client in self._clients or (row.wire_name, *args[1:2]) in failed for row, args in tried):
            return False
        client.suspend(self)
        self._waiting.append(client)
        return True

    def refuse_repetitions(self, batch: Batch) -> None:
        """Replace the requests of a batch that must not be tried now by their refusals."""
        positions = (position for position, item in enumerate(batch.items) if type(item) is not int)
        for position, (owner, item, _) in zip(positions, batch.owned(), strict=True):
            request = item.original if isinstance(item, NeedsState) and item.commands() else item
            if isinstance(request, list | Transaction):
                tried = [*_tried_commands(request)]
                if tried and (owner.origin in self._clients or tried in self._requests):
                    batch.replace(position, RefusedWrite(request, NOT_TRIED))

    def _end(self) -> None:
        left_ms = self._until_ms - self._scheduler.steady_ms()
        if left_ms >= 1:
            self._scheduler.call_later(left_ms / 1000, self._end)
            return
        self.is_active = False
        self._clients.clear()
        self._requests.clear()
        waiting = self._waiting
        self._waiting = []
        for client in waiting:
            if client.waits_for is self:
                client.resume()


def _tried_commands(request: Args | Transaction) -> Iterator[Args]:
    for args in commands_of(request):
        if not isinstance(args, int) and (row := find(args)).route is WRITE and row.needs_trial(args):
            yield args
