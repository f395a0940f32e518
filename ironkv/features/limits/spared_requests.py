"""The requests that no rate limit refuses, because the refusal would close the client's connection.

A client pipelines `INCR a`, `SELECT 2` and `GET b`. If the SELECT were refused, the GET must not run, so the
node would close the connection (`request_rules.refusals`). A library such as redis-py would then send the
whole pipeline again, and the INCR would take effect twice. So once a client has logged in, such requests run
even above the limit. That includes all requests of a transaction with such a command.

These requests are not free: each one is marked as unpaid, and waits at the gate `SparedPace` for a token of a
separate bucket. `spared_among` can only predict which requests belong to a transaction, since a MULTI may yet
fail. So the gate goes by the mark alone, and a wrong prediction delays a request instead of refusing it.
"""

from collections.abc import Callable, Sequence
from typing import Final

from ironkv.features.transactions.queue import TransactionQueue
from ironkv.request_rules.refusals import is_relied_on
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.connection import Connection
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import Args, Command, meant_by

RETRY_S: Final = 0.02
"""Seconds after which the waiting clients ask for a token again."""


def spared_among(client: Client, requests: Sequence[Args]) -> set[int]:
    """Return the positions of those of a client's new requests whose refusal would close the connection."""
    earlier = client.waiting_requests if isinstance(client, Connection) else ()
    queue = client.state(TransactionQueue)
    began_at = None if queue is None else 0
    is_transaction_spared = queue is not None and queue.is_relied_on
    spared: set[int] = set()
    for position, args in enumerate([*earlier, *requests], -len(earlier)):
        command = meant_by(args)
        if command is None:
            continue
        if is_relied_on(command):
            spared.add(position)
            if began_at is not None and not (command.not_queued or is_transaction_spared):
                is_transaction_spared = True
                spared.update(range(began_at, position))
        elif is_transaction_spared:
            spared.add(position)
        if command.name == "EXEC" or command.aborts_multi:
            began_at = None
            is_transaction_spared = False
        elif command.name == "MULTI" and began_at is None:
            began_at = position
    return spared


class _UnpaidName(bytes):
    """Command name of a spared request that has not got its token yet."""


class SparedPace(Gate):
    """Gate that delays each spared request until it has got a token."""

    survives_reset = True
    remembers = True

    def __init__(self, clients: Clients, take_token: Callable[[Client, int], bool]) -> None:
        """`take_token` charges a client for a request of so many bytes, or returns False."""
        self._clients = clients
        self._take_token = take_token
        self._has_timer = False

    def defer_charge(self, client: Client, args: Args) -> Args:
        """Return a request to queue in place of `args`, which will be charged when its turn comes."""
        client.enter(self)
        return [_UnpaidName(args[0]), *args[1:]]

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if type(args[0]) is _UnpaidName:
            if not self._take_token(client, sum(map(len, args))):
                if not self._has_timer:
                    self._has_timer = True
                    self._clients.group.scheduler.call_later(RETRY_S, self._retry)
                return None
            args[0] = bytes(args[0])  # a request that waits for something else passes the gates again
        if not client.queued:
            client.leave(SparedPace)
        return command

    def _retry(self) -> None:
        self._has_timer = False
        self._clients.release(self)
