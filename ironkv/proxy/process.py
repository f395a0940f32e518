"""Process: runs a proxy on real sockets, with TLS on both sides, until it is asked to stop."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import socket
import ssl
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

from ironkv.proxy.client import TOO_MANY_CLIENTS, ProxyClient
from ironkv.proxy.client_socket import ClientSocket
from ironkv.proxy.core import TICK_S, ProxyCore, ProxyOptions
from ironkv.proxy.link import NodeAddress
from ironkv.system import tls
from ironkv.system.certificates import Certificates
from ironkv.system.keepalive import keep_alive
from ironkv.system.listening import listen_unix, open_port
from ironkv.system.open_files import CLIENT_PORT_LEAVES
from ironkv.system.systemd import sd_notify

log = logging.getLogger(__name__)

CONNECT_S: Final = 5.0
"""Maximum seconds for connecting to a node, including the TLS handshake."""
KEEPALIVE_S: Final = 60
"""Idle seconds after which TCP begins to probe a connection."""
DRAIN_S: Final = 5.0
"""Maximum seconds that a stopping proxy waits for the replies in flight."""

Contexts = tuple[ssl.SSLContext | None, ssl.SSLContext | None]
"""(TLS context for accepting clients, TLS context for connecting to nodes). None means plain TCP."""


@dataclass(frozen=True, slots=True)
class ProxyPorts:
    """Addresses on which the proxy listens, and its TLS settings. A port with the number 0 is not opened."""

    bind: str
    port: int
    tls_port: int
    unixsocket: str
    unixsocketperm: int
    http_bind: str
    http_port: int
    contexts: Callable[[], Contexts]
    """Function that reads the certificate files anew at each call. It raises TlsError."""
    own_certificates: tuple[tls.Files, ...]
    """Certificate files of the proxy itself. When one of them changes, both contexts are made anew."""
    sni: str
    """Name that the nodes' certificates must have; empty for the host of each address."""


class HasShards(Exception):
    """Error for a cluster with shards, which the proxy cannot serve. A running proxy may meet it, too."""


class _SocketNetwork:
    """`ProxyNetwork` of real sockets and the clock of the event loop."""

    def __init__(self, context: ssl.SSLContext | None, sni: str) -> None:
        self._context = context
        self._sni = sni
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()

    def now(self) -> float:
        return self._loop.time()

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, work)

    def use_context(self, context: ssl.SSLContext | None) -> None:
        """Make future connections with this TLS context. Open connections are not affected."""
        self._context = context

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the background. The event loop alone would not keep its task alive."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def connect(self, address: NodeAddress, protocol: asyncio.Protocol) -> None:
        self.spawn(self._connect(address, protocol))

    async def _connect(self, address: NodeAddress, protocol: asyncio.Protocol) -> None:
        name = self._sni or address.host
        accepted_names = [each for each in (name, address.node) if each]
        check = _CertificateCheck(protocol, self._context, accepted_names)
        try:
            async with asyncio.timeout(CONNECT_S):
                await self._loop.create_connection(
                    lambda: check,
                    address.host,
                    address.port,
                    ssl=self._context,
                    server_hostname=name if self._context else None,
                )
        except (OSError, UnicodeError) as error:
            # Report a plain OSError. A ConnectionResetError would look as if the node had closed a client on
            # purpose (`Backend.on_lost`).
            reason = str(getattr(error, "strerror", None) or error)
            check.connection_lost(OSError(reason or "timed out"))


class _CertificateCheck(asyncio.Protocol):
    """Protocol that hands a new connection over to a link, if the peer's certificate has one of `names`.

    The `ssl` module can check only one name, and a node's certificate may be for its host or for its id. The
    link sends passwords as soon as it has the connection, so this check must come first.
    """

    def __init__(self, link: asyncio.Protocol, context: ssl.SSLContext | None, names: list[str]) -> None:
        self._link = link
        self._names = names
        self._verifies = context is not None and context.verify_mode is not ssl.CERT_NONE

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._verifies and not tls.is_for(transport.get_extra_info("peercert"), *self._names):
            self.connection_lost(OSError(f"the certificate is not for {' or '.join(self._names)}"))
            cast(asyncio.Transport, transport).abort()
            return
        _tune(transport)
        transport.set_protocol(self._link)
        self._link.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._link.connection_lost(exc)


class _TunedClientSocket(ClientSocket):
    """Client socket on a real connection, which needs the options of `_tune`."""

    __slots__ = ()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        _tune(transport)
        super().connection_made(transport)


def _tune(transport: asyncio.BaseTransport) -> None:
    """Make a TCP connection send small writes at once, and notice a peer that has vanished."""
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family != socket.AF_UNIX:
        with contextlib.suppress(OSError):  # the peer has already left
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keep_alive(sock, KEEPALIVE_S)


async def serve(options: ProxyOptions, ports: ProxyPorts) -> None:
    """Run a proxy until SIGTERM or SIGINT. SIGHUP reloads the certificates.

    Raises OSError if a port cannot be opened, TlsError if a certificate cannot be loaded at the start, and
    HasShards if the cluster has shards.
    """
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    of_clients, of_nodes = ports.contexts()
    network = _SocketNetwork(of_nodes, ports.sni)
    proxy = ProxyCore(options, network, on_shards=stopping.set)
    limits = tls.PortLimits(
        CLIENT_PORT_LEAVES, lambda: options.maxclients - len(proxy.clients), lambda: TOO_MANY_CLIENTS
    )

    def accept() -> ClientSocket:
        return ProxyClient(proxy, _TunedClientSocket).socket

    plain = tls.Port(accept, limits)
    encrypted = tls.Port(accept, limits)

    def reload_certificates() -> None:
        of_clients, of_nodes = ports.contexts()
        network.use_context(of_nodes)
        network.spawn(encrypted.renew(of_clients))

    def on_hangup() -> None:
        try:
            reload_certificates()
            log.info("certificates reloaded for new connections")
        except tls.TlsError as error:
            log.error("keeping the old certificates: %s", error)

    loop.add_signal_handler(signal.SIGHUP, on_hangup)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(proxy.stop)
        for files in ports.own_certificates:
            certificates = Certificates(partial(tls.Files, *files), reload_certificates)
            certificates.watch()
            stack.callback(certificates.close)
        # The ports for clients close first. The HTTP port stays open while the proxy drains.
        with contextlib.ExitStack() as listening:
            listening.callback(plain.close)
            listening.callback(encrypted.close)
            opened = await _listen(ports, plain, encrypted, of_clients)
            if ports.unixsocket:
                listening.callback(Path(ports.unixsocket).unlink, missing_ok=True)
            if ports.http_port:
                from ironkv.proxy.http import http_port  # late, because aiohttp needs much memory

                await stack.enter_async_context(http_port(proxy, ports.http_bind, ports.http_port))
            proxy.start()
            log.info("listening on %s, for %s", " ".join(opened), " ".join(map(str, options.nodes)))
            sd_notify("READY=1")
            await stopping.wait()
        sd_notify("STOPPING=1")
        if proxy.shard.tracker.has_shards:
            raise HasShards
        log.info("stopping")
        await _drain(proxy)


async def _drain(proxy: ProxyCore) -> None:
    """Wait until all clients have their replies and are closed, but at most for `DRAIN_S`."""
    proxy.drain()
    ends_at = proxy.network.now() + DRAIN_S
    while proxy.clients and proxy.network.now() < ends_at:  # noqa: ASYNC110
        await asyncio.sleep(TICK_S)


async def _listen(
    ports: ProxyPorts, plain: tls.Port, encrypted: tls.Port, context: ssl.SSLContext | None
) -> list[str]:
    """Open the ports for clients, and return their addresses. Raises OSError."""
    opened = []
    if ports.port and ports.port != ports.tls_port:
        opened += await open_port("--port", ports.bind, ports.port, lambda h: plain.open(h, ports.port, None))
    if ports.tls_port:
        listen = partial(encrypted.open, port=ports.tls_port, context=context)
        addresses = await open_port("--tls-port", ports.bind, ports.tls_port, listen)
        opened += [f"{address} (TLS)" for address in addresses]
    if ports.unixsocket:
        await plain.adopt(listen_unix(ports.unixsocket, ports.unixsocketperm, "--unixsocket"), None)
        opened.append(ports.unixsocket)
    return opened
