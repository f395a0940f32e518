"""Listener: accepts client connections."""

import socket
import ssl

from ironkv.server.connection import TOO_MANY_CLIENTS, Connection
from ironkv.server.server import Server
from ironkv.system.open_files import CLIENT_PORT_LEAVES
from ironkv.system.tls import Port, PortLimits


class Listener:
    """Client port of the node."""

    def __init__(self, server: Server) -> None:
        self._server = server
        limits = PortLimits(
            CLIENT_PORT_LEAVES,
            lambda: server.settings.limits.maxclients - len(server.clients.by_id),
            self._on_rejection,
        )
        self._port = Port(lambda: Connection(server), limits)

    def _on_rejection(self) -> bytes:
        self._server.statistics.connections_received += 1
        self._server.statistics.connections_rejected += 1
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
        """Close all client connections at shutdown. Replies that were passed to a socket are still sent.

        The event loop may yet report connections that it had already accepted. Those are closed as soon as
        they appear, because the node can no longer write to its log by then.
        """
        self._server.clients.connected.subscribe(lambda client: client.close())
        for client in [*self._server.clients.by_id.values()]:
            client.close()
