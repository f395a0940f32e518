"""Connection from a helper process that this node has started itself, through a socket pair."""

import asyncio
from typing import cast

from ironkv.server.connection import Connection
from ironkv.server.server import Server
from ironkv.server.states import Gate


class OwnConnection(Connection):
    """Connection of a helper process, which is trusted without a login.

    The connection cannot be reached through any port. Instead of ACL permissions, the `gate` that is passed
    to the constructor decides which commands it may send.

    The connection is not listed among the node's clients (`Clients.by_id`). So measures that an operator aims
    at applications cannot disconnect the helper: `maxclients`, `timeout`, CLIENT KILL and changes of ACL
    users.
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
