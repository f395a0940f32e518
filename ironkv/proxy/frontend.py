"""Frontend: decides who serves a new connection. A module may bring its own (`Module.proxy_options`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import TypeAlias

from ironkv.proxy.client.client import MakeSocket, ProxyClient
from ironkv.proxy.cluster.link import ProxyNetwork
from ironkv.proxy.core import ProxyCore
from ironkv.system.certificates import ContextSource


class Frontend:
    """The usual frontend, which has every connection served from the cluster.

    A subclass that keeps a connection for itself must pass it to `ProxyCore.admit`. The limits and the
    orderly stop of the proxy then cover that connection, too.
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


MakeFrontend: TypeAlias = Callable[
    [MakeSocket, ProxyCore, Callable[[ContextSource | None], ProxyNetwork]], Frontend
]
"""Returns a working frontend. The last argument makes a network for servers that need other TLS settings."""
