"""Own connection: a connection from a process that this node has started, through a pair of sockets."""

from __future__ import annotations

import asyncio
from typing import cast

from ironkv.server.connection import Connection
from ironkv.server.server import Server
from ironkv.server.states import Gate


class OwnConnection(Connection):
    """Connection without a user. No port leads to it, and only its gate limits what it may send.

    It is not in `Clients.by_id`. So `maxclients`, `timeout`, CLIENT KILL and changes of users, which an
    operator means for applications, cannot stop it.
    """

    __slots__ = ("_gate",)

    def __init__(self, server: Server, name: str, gate: Gate) -> None:
        """Prepare the connection. Logs show `name` as its user and address."""
        super().__init__(server)
        self._gate = gate
        self.user = name.encode()
        self.address = f"{name}:0"
        self.parser.trusted = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.attach(cast(asyncio.Transport, transport))
        self.enter(self._gate)
