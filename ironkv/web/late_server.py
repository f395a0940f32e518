"""Opens the HTTP port immediately, but loads the server behind the port in the background.

Importing the HTTP server is a third of the CPU time that an empty node needs to start. If all nodes of a
cluster restart together, their clients would wait for that import. So the node only binds the port. A
connection that arrives before the server is loaded waits in the port's backlog, and is then served as usual.
"""

import select
import socket
import ssl
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from ironkv.errors import FatalError, FatalInternalError

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.replication.scheduler import Scheduler
    from ironkv.web.node_api import NodeApi
    from ironkv.web.server import HttpServer

DELAY_MS: Final = 1_000
"""Time that the election gets before the server is loaded, unless a connection arrives sooner."""


def _listen(host: str, port: int) -> socket.socket:
    """Return a listening socket. `::` stands for all addresses, also without IPv6. Raises OSError."""
    if host == "::" and not socket.has_dualstack_ipv6():
        host = "0.0.0.0"
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, port), family=family, backlog=128, dualstack_ipv6=host == "::")


class LateServer:
    """The HTTP port of a node. Call its methods on the node's event loop."""

    def __init__(
        self, settings: Settings, source: NodeApi, context: ssl.SSLContext | None, scheduler: Scheduler
    ) -> None:
        """Listen on the port, with TLS if `context` is given. Raises OSError if the port is not available."""
        self._settings = settings
        self._source = source
        self._context = context
        self._scheduler = scheduler
        self._of_peers: ssl.SSLContext | None = None
        """Context for connections to other nodes, if the certificates were renewed before the server ran."""
        self._server: HttpServer | None = None
        self._socket = _listen(settings.http.bind, settings.http.port)
        self._is_stopped = False
        arrivals = select.poll()
        arrivals.register(self._socket, select.POLLIN)
        # This is no daemon thread, because a process that exits in the middle of the import may crash.
        threading.Thread(target=self._load, args=(arrivals,), name="http-import").start()

    def renew(self, context: ssl.SSLContext, of_peers: ssl.SSLContext) -> None:
        """Use other TLS contexts for new connections, incoming and outgoing."""
        self._context = context
        self._of_peers = of_peers
        if self._server is not None:
            self._server.renew(context, of_peers)

    def stop(self) -> None:
        """Stop serving, and close the port."""
        self._is_stopped = True
        if self._server is None:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)  # on Linux, this ends the wait in `_load`
            self._socket.close()
        else:
            self._server.stop()

    def _load(self, arrivals: select.poll) -> None:
        """Import the server in a thread, and have the event loop start it."""
        arrivals.poll(DELAY_MS)
        if self._is_stopped:
            return
        try:
            from ironkv.web.server import HttpServer
        except Exception as error:
            then = partial(self._fail, error)
        else:
            then = partial(self._start, HttpServer)
        if not self._is_stopped:
            self._scheduler.call_from_thread(then)

    def _start(self, server_class: type[HttpServer]) -> None:
        if self._is_stopped:
            return
        authority = self._settings.tls.ca_cert_file
        try:
            server = server_class(self._settings.http, self._source, self._context, authority)
            if self._context is not None and self._of_peers is not None:
                server.renew(self._context, self._of_peers)
            server.start(self._socket, self._scheduler.report)
        except Exception as error:
            self._fail(error)
        else:
            self._server = server

    def _fail(self, error: Exception) -> None:
        """Make the node exit. Otherwise it would run without probes and metrics, and nobody would know."""
        kind = FatalError if isinstance(error, ImportError | OSError) else FatalInternalError
        raise kind(f"the HTTP server cannot be loaded: {error!r}") from error
