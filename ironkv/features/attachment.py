"""IRONKV ATTACH: makes a connection from `ironkv proxy` the same client at whichever node it is made.

The proxy gives each of its clients a secret token. The client's id is derived from the token, so CLIENT ID
stays the same through a failover, and CLIENT UNBLOCK or a REDIRECT of invalidations still finds the client.
"""

from __future__ import annotations

import hashlib
from typing import Final

from ironkv.commands.table import Args
from ironkv.errors import CommandError, SyntaxFault
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.pubsub.subscriptions import ServedByFeeds, Subscriptions
from ironkv.features.transactions.transactions import Transactions
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import State

FIRST_ID: Final = 1 << 52
"""Lowest id of an attached client. No counter reaches it, and a float still holds twice as much exactly."""


class Attached(State):
    """State of a client of the proxy."""

    __slots__ = ("digest", "written_index")
    survives_reset = True

    def __init__(self, digest: bytes, written_index: int) -> None:
        self.digest = digest
        self.written_index = written_index
        """Index of an entry that is not before any of the client's writes on earlier connections."""


class Attachment(Feature):
    """IRONKV ATTACH."""

    def __init__(self, server: Server, authorizer: Authorizer, transactions: Transactions) -> None:
        super().__init__(server)
        self._accounts = authorizer.accounts
        self._transactions = transactions

    @serves("IRONKV|ATTACH")
    def attach(self, client: Client, args: Args) -> Reply:
        """IRONKV ATTACH token [RESUMED] [WATCHING]: reply the id, and 1 if the default user has no password.

        RESUMED says that the client has had other connections, and WATCHING that it has watched keys there.
        """
        options, by_id = {word.upper() for word in args[3:]}, self.server.clients.by_id
        if not options <= {b"RESUMED", b"WATCHING"}:
            raise SyntaxFault
        if client.state(Attached) or client.state(Subscriptions) or by_id.get(client.id) is not client:
            raise CommandError("ERR this connection cannot be attached")
        digest = hashlib.sha256(args[2]).digest()
        id_ = FIRST_ID + int.from_bytes(digest[:8]) % FIRST_ID
        earlier = by_id.get(id_)
        if earlier is not None and (attached := earlier.state(Attached)) and attached.digest == digest:
            earlier.kill()
        if id_ not in by_id:
            del by_id[client.id]
            client.id, by_id[id_] = id_, client
        client.enter(Attached(digest, self.group.driver.core.last_index if b"RESUMED" in options else 0))
        client.enter(ServedByFeeds())
        if b"WATCHING" in options:
            self._transactions.fail_watch(client)
        return [client.id, int(self._accounts.open)]
