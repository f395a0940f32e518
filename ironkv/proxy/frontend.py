"""The hook that decides how the proxy serves a new connection.

By default, all requests go to the cluster. An optional module can supply its own frontend
(`Module.proxy_options`), for example to send them to a Redis server during a migration.
"""

import asyncio
from collections.abc import Callable, Iterable

from ironkv.proxy.client.client import MakeSocket, ProxyClient
from ironkv.proxy.cluster.link import ProxyNetwork
from ironkv.proxy.core import ProxyCore
from ironkv.system.certificates import ContextSource


class Frontend:
    """The default frontend, which serves every connection from the cluster.

    A subclass that serves a connection itself must register it with `ProxyCore.admit`, so that the proxy's
    limits and its graceful shutdown apply to that connection, too.
    """

    def __init__(self, make_socket: MakeSocket, proxy: ProxyCore) -> None:
        self._make_socket = make_socket
        self._proxy = proxy

    def accept(self) -> asyncio.Protocol:
        """Return the protocol for a new connection."""
        return ProxyClient(self._proxy, self._make_socket).socket

    @property
    def problem(self) -> str:
        """Why the proxy is not ready even if it has a leader; empty if it is ready."""
        return ""

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Return the name, the help text and the value of each further metric."""
        return ()

    def close(self) -> None:
        """Stop the frontend's own work, because the proxy is shutting down."""


type MakeFrontend = Callable[
    [MakeSocket, ProxyCore, Callable[[ContextSource | None], ProxyNetwork]], Frontend
]
"""Returns a working frontend. The last argument makes a network for servers that need other TLS settings."""
