"""Listener: accepts client connections."""

from __future__ import annotations

import socket
import ssl

from ironkv.server.connection import Connection
from ironkv.server.dispatch import TOO_MANY_CLIENTS, Dispatch
from ironkv.system.open_files import CLIENT_PORT_LEAVES
from ironkv.system.tls import Port, PortLimits


class Listener:
    """Client port of the node."""

    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch
        limits = PortLimits(
            CLIENT_PORT_LEAVES, lambda: dispatch.clients_max - len(dispatch.connections), self._on_rejection
        )
        self._port = Port(lambda: Connection(dispatch), limits)

    def _on_rejection(self) -> bytes:
        self._dispatch.node.connections_received += 1
        self._dispatch.node.connections_rejected += 1
        return TOO_MANY_CLIENTS

    async def open(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> None:
        """Listen on the port. Raises OSError if it is not available."""
        await self._port.open(host, port, tls)

    async def adopt(self, sock: socket.socket) -> None:
        """Serve on a socket that is already listening, without TLS."""
        await self._port.adopt(sock, None)

    async def renew(self, tls: ssl.SSLContext) -> None:
        """Use another TLS context for new connections."""
        await self._port.renew(tls)

    def stop_accepting(self) -> None:
        self._port.close()

    def close_clients(self) -> None:
        """Close all connections after the replies that they already have."""
        for connection in [*self._dispatch.connections.values()]:
            connection.close()
