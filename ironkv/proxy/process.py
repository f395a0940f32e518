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
from ironkv.proxy.link import Address
from ironkv.proxy.proxy import TICK_S, Options, Proxy
from ironkv.system import tls
from ironkv.system.certificates import Certificates
from ironkv.system.keepalive import keep_alive
from ironkv.system.listening import listen_unix, open_port
from ironkv.system.open_files import CLIENT_PORT_LEAVES
from ironkv.system.systemd import sd_notify

log = logging.getLogger(__name__)

CONNECT_S: Final = 5.0
KEEPALIVE_S: Final = 60
DRAIN_S: Final = 5.0
"""Maximum seconds that a stop waits for replies in flight."""

Contexts = tuple[ssl.SSLContext | None, ssl.SSLContext | None]
"""TLS contexts for clients and for nodes."""


@dataclass(frozen=True, slots=True)
class Ports:
    """Where the proxy listens, and how it speaks TLS. Port 0 is closed."""

    bind: str
    port: int
    tls_port: int
    unixsocket: str
    unixsocketperm: int
    http_bind: str
    http_port: int
    contexts: Callable[[], Contexts]
    """Reads the files again. Raises TlsError."""
    own_certificates: tuple[tls.Files, ...]
    """Files whose change reloads the contexts."""
    sni: str


class HasShards(Exception):
    """A cluster that has shards, or has got them while the proxy was running."""


class _Sockets:
    """The real `Network`."""

    def __init__(self, context: ssl.SSLContext | None, sni: str) -> None:
        self.context = context
        self._sni = sni
        self._loop = asyncio.get_running_loop()
        self._tasks: set[asyncio.Task[None]] = set()

    def now(self) -> float:
        return self._loop.time()

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, work)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def connect(self, address: Address, protocol: asyncio.Protocol) -> None:
        self.spawn(self._connect(address, protocol))

    async def _connect(self, address: Address, protocol: asyncio.Protocol) -> None:
        name = self._sni or address.host
        checked = _Checked(protocol, self.context, [each for each in (name, address.node) if each])
        try:
            async with asyncio.timeout(CONNECT_S):
                await self._loop.create_connection(
                    lambda: checked,
                    address.host,
                    address.port,
                    ssl=self.context,
                    server_hostname=name if self.context else None,
                )
        except (OSError, UnicodeError) as error:
            # Not the error itself: a reset would look like a node that closes a client on purpose.
            checked.connection_lost(OSError(str(getattr(error, "strerror", None) or error) or "timed out"))


class _Checked(asyncio.Protocol):
    """Protocol that hands a new connection over to a link, if the certificate is that of the node."""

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


class _Accepted(ClientSocket):
    """A client's socket of the operating system."""

    __slots__ = ()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        _tune(transport)
        super().connection_made(transport)


def _tune(transport: asyncio.BaseTransport) -> None:
    sock = transport.get_extra_info("socket")
    if sock is not None and sock.family != socket.AF_UNIX:
        with contextlib.suppress(OSError):  # the peer has already left
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            keep_alive(sock, KEEPALIVE_S)


async def serve(options: Options, ports: Ports) -> None:
    """Run a proxy until SIGTERM or SIGINT. SIGHUP reloads the certificates. Raises OSError, HasShards."""
    loop = asyncio.get_running_loop()
    stopping = asyncio.Event()
    of_clients, of_nodes = ports.contexts()
    network = _Sockets(of_nodes, ports.sni)
    proxy = Proxy(options, network)
    proxy.on_shards = stopping.set
    limits = tls.PortLimits(
        CLIENT_PORT_LEAVES, lambda: options.maxclients - len(proxy.clients), lambda: TOO_MANY_CLIENTS
    )
    plain, encrypted = (tls.Port(lambda: ProxyClient(proxy, _Accepted).socket, limits) for _ in range(2))

    def install() -> None:
        of_clients, network.context = ports.contexts()
        network.spawn(encrypted.renew(of_clients))

    def on_hangup() -> None:
        try:
            install()
            log.info("certificates reloaded for new connections")
        except tls.TlsError as error:
            log.error("keeping the old certificates: %s", error)

    loop.add_signal_handler(signal.SIGHUP, on_hangup)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopping.set)
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(proxy.stop)
        for files in ports.own_certificates:
            certificates = Certificates(partial(tls.Files, *files), install)
            certificates.watch()
            stack.callback(certificates.close)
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
        if proxy.shard.leader.has_shards:
            raise HasShards
        log.info("stopping")
        proxy.drain()
        ends_at = loop.time() + DRAIN_S
        while proxy.clients and loop.time() < ends_at:  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)


async def _listen(
    ports: Ports, plain: tls.Port, encrypted: tls.Port, context: ssl.SSLContext | None
) -> list[str]:
    """Open the ports for clients, and return their addresses. Raises OSError."""
    opened = []
    if ports.port and ports.port != ports.tls_port:
        opened += await open_port("--port", ports.bind, ports.port, lambda h: plain.open(h, ports.port, None))
    if ports.tls_port:
        listen = partial(encrypted.open, port=ports.tls_port, context=context)
        opened += [
            f"{each} (TLS)" for each in await open_port("--tls-port", ports.bind, ports.tls_port, listen)
        ]
    if ports.unixsocket:
        await plain.adopt(listen_unix(ports.unixsocket, ports.unixsocketperm, "--unixsocket"), None)
        opened.append(ports.unixsocket)
    return opened
