"""The requests that no rate limit refuses, because the refusal would close the client's connection.

A client pipelines `INCR a`, `SELECT 2` and `GET b`. If the SELECT were refused, the GET must not run, so the
node would close the connection (`request_rules.refusals`). A library such as redis-py would then send the
whole pipeline again, and the INCR would take effect twice. So once a client has logged in, such requests run
even above the limit. That includes all requests of a transaction with such a command.

Most of them cost almost nothing. But AUTH can guess a password, and a transaction can hold any command. These
two therefore wait at the gate `SparedPace` for tokens of a separate bucket.
"""

from __future__ import annotations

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


class SparedPace(Gate):
    """Gate that delays the logins and the queued commands of a client that is above a rate limit."""

    survives_reset = True
    remembers = True

    def __init__(self, clients: Clients, take_token: Callable[[Client, int], bool]) -> None:
        """`take_token` charges a client for a request of so many bytes, or returns False."""
        self._clients = clients
        self._take_token = take_token
        self._has_timer = False

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        is_queued = client.state(TransactionQueue) is not None and not command.not_queued
        is_login = command.name == "AUTH" or (command.name == "HELLO" and b"AUTH" in map(bytes.upper, args))
        if (is_queued or is_login) and not self._take_token(client, sum(map(len, args))):
            if not self._has_timer:
                self._has_timer = True
                self._clients.group.scheduler.call_later(RETRY_S, self._retry)
            return None
        if not client.queued:
            client.leave(SparedPace)
        return command

    def _retry(self) -> None:
        self._has_timer = False
        self._clients.release(self)
