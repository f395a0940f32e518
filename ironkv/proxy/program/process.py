"""Process: runs a proxy on real sockets, with TLS on both sides, until it is asked to stop."""

import asyncio
import contextlib
import logging
import math
import os
import signal
import socket
import ssl
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, cast

from ironkv.proxy.client.client import TOO_MANY_CLIENTS, ProxyClient
from ironkv.proxy.client.client_socket import LINGER_S, ClientSocket, SocketOwner, tune
from ironkv.proxy.client.passed_client import PassedClient
from ironkv.proxy.cluster.link import NodeAddress, NodeLink
from ironkv.proxy.core import OVERLAP_S, TICK_S, ProxyCore, ProxyOptions
from ironkv.proxy.frontend import Frontend, MakeFrontend
from ironkv.proxy.program import socket_handover
from ironkv.proxy.program.departed_clients import DepartedClients
from ironkv.proxy.program.free_pages import return_free_pages
from ironkv.proxy.program.sockets import ListeningSockets
from ironkv.request_rules.outage import FAILOVER_S
from ironkv.system import clock, systemd, tls
from ironkv.system.certificates import Certificates, ContextSource
from ironkv.system.failures import FailureLog, reason_of
from ironkv.system.hangup import end_output, is_delivering
from ironkv.system.internal_errors import reporting_uncaught_errors, start_task
from ironkv.system.open_files import CLIENT_PORT_LEAVES
from ironkv.system.resolver import Resolver

# Lazy, because aiohttp needs much memory.
lazy from ironkv.proxy.program.http import http_port

log = logging.getLogger(__name__)

CONNECT_S: Final = 5.0
"""Maximum seconds for connecting to a node, including the TLS handshake, but not the lookup of its name."""
DRAIN_S: Final = 5.0
"""Maximum seconds that a stopping proxy waits for the replies in flight, unless it has a successor."""
CUT_OFF_S: Final = 300.0
"""Seconds for which a stopping proxy waits while no node answers it. Its addresses may be out of date."""
GRACE_S: Final = 1.0
"""Seconds for which a proxy with a successor still serves after it has accepted its last connection.

To a client that has only just connected, a close before its first requests would look like a failed attempt.
"""
SETTLE_S: Final = 0.1
"""Seconds in which connections that were just accepted reach their protocol, also at the HTTP port."""
FAREWELL_S: Final = 0.5
"""Maximum seconds that a drained proxy waits for its clients to close, and for its last poll."""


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
    tls_of_clients: ContextSource | None
    """Files of the TLS port; None without that port."""
    tls_to_nodes: ContextSource | None
    """Files for the connections to the nodes; None for plain TCP."""
    sni: str
    """Name that the nodes' certificates must have; empty for the host of each address."""
    replaces: bool = False
    """Whether to take over the ports of a proxy that runs with the same address."""
    become_main: Callable[[], None] | None = None
    """In `systemctl reload`: tells systemd that this process has replaced the service's proxy."""

    @property
    def address(self) -> str:
        """Address by which a successor finds this proxy."""
        port = self.port or self.tls_port
        return f"{self.bind} {port}" if port else os.path.realpath(self.unixsocket)


class _SocketNetwork:
    """`ProxyNetwork` of real sockets and the event loop."""

    def __init__(self, context: ssl.SSLContext | None, sni: str, failures: FailureLog | None = None) -> None:
        self.failures = failures or FailureLog()
        self._context = context
        self._sni = sni
        self._loop = asyncio.get_running_loop()
        self._resolver = Resolver(self.failures)
        self._tasks: set[asyncio.Task[None]] = set()

    def now(self) -> float:
        return clock.boot_s()

    def call_later(self, delay_s: float, work: Callable[[], None]) -> None:
        self._loop.call_later(delay_s, work)

    def use_context(self, context: ssl.SSLContext | None) -> None:
        """Make future connections with this TLS context. Open connections are not affected."""
        self._context = context

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine in the background. The event loop alone would not keep its task alive."""
        task = start_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def connect(self, address: NodeAddress, protocol: NodeLink) -> None:
        self.spawn(self._connect(address, protocol))

    async def _connect(self, address: NodeAddress, link: NodeLink) -> None:
        name = self._sni or address.host
        accepted_names = [each for each in (name, address.node) if each]
        check = _CertificateCheck(link, self._context, accepted_names)
        host = address.ip or address.host

        def protocol_for(ip: str) -> asyncio.Protocol:
            if ip != host:
                link.ip = ip
            return check

        try:
            link.is_resolving = True
            found = await self._resolver.resolve(host, accepts_stale=link.accepts_stale)
            link.is_resolving = False
            link.is_stale = found.is_stale
            if link.is_aborted:  # for example, during a slow lookup
                link.connection_lost(None)
                return
            await self._resolver.connect(
                found,
                address.port,
                protocol_for,
                timeout_s=CONNECT_S,
                context=self._context,
                server_name=name,
            )
        except (OSError, UnicodeError) as error:
            # Report a plain OSError. A ConnectionResetError would look as if the node had closed a client on
            # purpose (`Backend.on_lost`).
            check.connection_lost(OSError(reason_of(error)))


class _CertificateCheck(asyncio.Protocol):
    """Checks that a node's TLS certificate has one of `names`, and only then passes the connection to `link`.

    A node's certificate may be issued for its host name or for its node id, but the `ssl` module can check
    only one name. The check must come before `link` gets the connection, because `link` immediately sends the
    client's password.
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
        tune(transport)
        transport.set_protocol(self._link)
        self._link.connection_made(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._link.connection_lost(exc)


@dataclass(slots=True)
class _ClientConnections:
    """Connections of clients, including those that are closed, but whose output is still draining."""

    transports: dict[asyncio.Transport, ClientSocket] = field(default_factory=dict)
    accepted_at: float = -GRACE_S
    """Time of the event loop at which the last one was accepted."""
    passed_at: float = -OVERLAP_S
    """Time at which the last one was passed to a new proxy."""
    departed: DepartedClients = field(default_factory=DepartedClients)


class _TunedClientSocket(ClientSocket):
    """Client socket on a real connection, which needs the options of `tune`, and a graceful close."""

    __slots__ = ("_connections",)

    def __init__(self, connections: _ClientConnections, proxy: ProxyCore, owner: SocketOwner) -> None:
        super().__init__(proxy, owner)
        self._connections = connections

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        tune(transport)
        self._connections.transports[cast(asyncio.Transport, transport)] = self
        super().connection_made(transport)
        if self.proxy.is_draining:  # after a slow TLS handshake
            self.proxy.network.call_later(GRACE_S, self.wind_down)

    def eof_received(self) -> bool:
        return (not self.closing or self.is_probing) and super().eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.transports.pop(self._transport, None)
        super().connection_lost(exc)
        self._connections.departed.add(connected=len(self._connections.transports))

    def _close_transport(self) -> None:
        is_planned = self.proxy.is_draining or self.blocks_until is not None
        if not is_planned or self.is_half_closed or not end_output(self._transport):
            super()._close_transport()
        elif not self.proxy.is_draining:  # an idle client may never close its side
            self.proxy.network.call_later(LINGER_S, self._transport.abort)


async def serve(options: ProxyOptions, ports: ProxyPorts, frontend: MakeFrontend | None = None) -> None:
    """Run a proxy until SIGTERM or SIGINT, or until another one replaces it. SIGHUP reloads the certificates.

    Raises OSError if a port cannot be opened or taken over, TlsError if a certificate cannot be loaded at the
    start.
    """
    async with contextlib.AsyncExitStack() as stack:
        await _ProxyProcess(options, ports, frontend, stack).run()


class _ProxyProcess:
    """Life of one process. What it opens is closed by `stack`."""

    def __init__(
        self,
        options: ProxyOptions,
        ports: ProxyPorts,
        frontend: MakeFrontend | None,
        stack: contextlib.AsyncExitStack,
    ) -> None:
        self._ports = ports
        self._stack = stack
        self._stopping = asyncio.Event()
        self._failures = FailureLog()
        self._certificates: list[Certificates] = []
        self._of_clients = self._watch(ports.tls_of_clients, self._renew_tls_port)
        self._network = self._new_network(ports.tls_to_nodes, ports.sni)
        self._proxy = proxy = ProxyCore(options, self._network)
        self._connections = _ClientConnections()
        self._make_socket = make_socket = partial(_TunedClientSocket, self._connections)
        self._frontend = Frontend(make_socket, proxy)
        if frontend is not None:
            self._frontend = frontend(make_socket, proxy, self._new_network)
        stack.callback(self._frontend.close)
        limits = tls.PortLimits(
            CLIENT_PORT_LEAVES, lambda: options.maxclients - len(proxy.clients), lambda: TOO_MANY_CLIENTS
        )
        self._plain = tls.Port(self._accept, limits)
        self._encrypted = tls.Port(self._accept, limits)
        self._stop_http: Callable[[], None] | None = None
        self._has_successor = systemd.is_supervised()
        """Whether another process keeps the ports open. A service cannot tell a restart from a stop."""
        self._has_predecessor = False
        """Whether the proxy that this one is to replace still accepts clients."""
        self._takes_clients = frontend is None
        """Whether to continue the old proxy's clients. They are the cluster's, and a relay's may not be."""
        self._successor: socket.socket | None = None
        """Connection to the proxy that has taken over the ports."""
        self._replaced_at = 0.0

    async def run(self) -> None:
        self._watch_signals()
        self._stack.enter_context(reporting_uncaught_errors(self._proxy.internal_errors.add))
        self._stack.callback(self._proxy.stop)
        self._stack.callback(start_task(return_free_pages()).cancel)
        # Only a process of the same service may replace a service's proxy. After any other, systemd would
        # start the replaced proxy again, and both would accept clients.
        name = by_address = socket_handover.handover_name(self._ports.address)
        if systemd.is_supervised():
            name = socket_handover.handover_name(f"service {systemd.invocation() or self._ports.address}")
        is_reload = self._ports.become_main is not None
        predecessor = None
        if self._ports.replaces:
            predecessor = socket_handover.Predecessor.find(name if is_reload else by_address)
        if is_reload and predecessor is None:
            raise OSError("the running proxy cannot be replaced by a reload: use `systemctl restart`")
        self._has_predecessor = predecessor is not None
        sockets = ListeningSockets(systemd.passed_sockets() if predecessor is None else predecessor.sockets)
        try:
            await self._serve(sockets, name, predecessor)
        finally:
            self._plain.close()
            self._encrypted.close()
            sockets.close(remove_files=not (self._has_successor or self._has_predecessor))
        if self._successor is None and not self._has_predecessor:  # otherwise the service goes on
            systemd.sd_notify("STOPPING=1")
        log.info("stopping")
        await self._drain()

    # -- starting

    def _watch_signals(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGHUP, self._on_hangup)
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stopping.set)

    def _watch(
        self, source: ContextSource | None, use: Callable[[ssl.SSLContext], None]
    ) -> ssl.SSLContext | None:
        """Return the first context, and pass a new one to `use` when its files change. Raises TlsError."""
        if source is None:
            return None
        certificates = Certificates(
            lambda: source.files, lambda _: partial(use, source.make()), options=source.options
        )
        context = source.make()
        certificates.watch()
        self._certificates.append(certificates)
        self._stack.callback(certificates.close)
        return context

    def _new_network(self, source: ContextSource | None, sni: str = "") -> _SocketNetwork:
        """Return a network whose new connections use the present files of `source`. Raises TlsError."""
        network = _SocketNetwork(None, sni, self._failures)
        network.use_context(self._watch(source, network.use_context))
        return network

    async def _serve(
        self, sockets: ListeningSockets, name: bytes, predecessor: socket_handover.Predecessor | None
    ) -> None:
        """Open the ports, and accept clients until the proxy is to stop."""
        listener = None
        try:
            opened = await _open(self._ports, self._proxy.options.fail_fast_port, sockets)
            if socket_handover.IS_SUPPORTED:
                listener = socket_handover.open_handover_socket(name, sockets)
        finally:
            # Also after a failure, because a socket for earlier options may be what occupies the port.
            if predecessor is None:
                sockets.drop_unclaimed()
        self._proxy.start()
        if predecessor is not None:
            await self._wait_for_leader()
            if self._stopping.is_set():
                return
            sockets.drop_unclaimed()  # not earlier, because the old proxy keeps them if this one fails
        sockets.store_in_systemd()
        await self._begin_accepting(opened)
        if self._ports.become_main is not None:
            self._ports.become_main()
        if predecessor is not None:
            predecessor.dismiss()
            self._has_predecessor = False
        nodes = " ".join(map(str, self._proxy.options.nodes))
        log.info("listening on %s, forwarding to %s", " ".join(opened.addresses), nodes)
        systemd.sd_notify("READY=1")
        offer = start_task(self._hand_over(predecessor, listener, sockets, opened))
        await self._stopping.wait()
        offer.cancel()
        await asyncio.wait([offer])  # it must leave its socket before that is closed

    async def _wait_for_leader(self) -> None:
        """Raise OSError unless a leader answers. Wrong options must not stop a proxy that works."""
        proxy = self._proxy
        timeout_s = proxy.options.failover_timeout_s

        def is_ready() -> bool:
            return proxy.reaches_leader and not self._frontend.problem

        if not await self._wait(lambda: is_ready() or self._stopping.is_set(), timeout_s):
            if proxy.reaches_leader:
                raise OSError(f"cannot replace the running proxy: {self._frontend.problem}")
            problems = proxy.shards.first.tracker.problems()
            raise OSError(f"cannot replace the running proxy: no leader answers ({problems})")

    async def _begin_accepting(self, opened: _OpenedPorts) -> None:
        if opened.http:
            port = http_port(self._proxy, self._frontend, opened.http)
            self._stop_http = await self._stack.enter_async_context(port)
        for sock in opened.plain:
            await self._plain.adopt(sock.dup(), None)
        for sock in opened.encrypted:
            await self._encrypted.adopt(sock.dup(), self._of_clients)

    # -- running

    def _accept(self) -> asyncio.Protocol:
        self._connections.accepted_at = self._network.now()
        return self._frontend.accept()

    def _renew_tls_port(self, context: ssl.SSLContext) -> None:
        self._of_clients = context
        self._network.spawn(self._encrypted.renew(context))

    def _on_hangup(self) -> None:
        for certificates in self._certificates:
            certificates.request_reload()

    def _adopt(self, sock: socket.socket, passed: PassedClient) -> None:
        async def connect() -> None:
            client = ProxyClient.passed(self._proxy, self._make_socket, passed)
            try:
                await asyncio.get_running_loop().connect_accepted_socket(lambda: client.socket, sock)
            except OSError:  # the client has left on the way
                sock.close()

        self._network.spawn(connect())

    async def _hand_over(
        self,
        predecessor: socket_handover.Predecessor | None,
        listener: socket.socket | None,
        sockets: ListeningSockets,
        opened: _OpenedPorts,
    ) -> None:
        """Take the clients of the previous proxy, and then wait for the next proxy."""
        refused = 0

        def adopt(sock: socket.socket, passed: PassedClient) -> None:
            # Otherwise a client would stay for ever on a port that is closed now, or that requires TLS.
            nonlocal refused
            if sockets.would_accept(opened.plain, sock):
                self._adopt(sock, passed)
            else:
                refused += 1
                sock.close()

        if predecessor is not None:
            with contextlib.closing(predecessor):
                if self._takes_clients:
                    await predecessor.take_clients(self._proxy, adopt)
        if refused:
            log.warning(
                "closed %d clients of the old proxy, because their address is no longer open, requires TLS, "
                "or has fewer permissions",
                refused,
            )
        if listener is None:
            return
        self._successor = await socket_handover.wait_for_successor(listener, sockets)
        log.info("a new proxy has taken over the ports")
        self._replaced_at = self._proxy.now
        self._has_successor = True
        self._stopping.set()

    def _let_go(self, client: ClientSocket) -> None:
        """Close the descriptor of a passed client. The new proxy's descriptor keeps the connection open."""
        del self._connections.transports[client.transport]
        self._connections.passed_at = self._network.now()
        client.transport.abort()

    # -- stopping

    async def _drain(self) -> None:
        """Shut down gracefully: close each client's connection once its requests are answered.

        Unless a new proxy takes over the ports, the HTTP port stays open during this time, so that /readyz
        can report that the proxy is stopping.
        """
        proxy = self._proxy
        transports = self._connections.transports
        self._stopping.clear()  # from now on, it stands for a further signal
        limit_s = DRAIN_S
        if self._has_successor:
            limit_s = max(DRAIN_S, proxy.options.failover_timeout_s + 1)  # enough for one failover
            if self._stop_http is not None:
                self._stop_http()
            await asyncio.sleep(SETTLE_S)
            if self._successor is not None:
                with self._successor:
                    await socket_handover.pass_clients(self._successor, proxy, self._let_go)
            await self._wait(
                lambda: not (transports or proxy.clients),
                self._connections.accepted_at + GRACE_S - self._network.now(),
            )
        proxy.drain()
        # These polls tell the nodes that this proxy exits on purpose.
        last_polls = {shard.tracker: shard.tracker.request_poll() for shard in proxy.shards.all}

        def is_drained() -> bool:
            return not (proxy.clients or proxy.has_open_writes or any(map(is_delivering, transports)))

        await self._wait(lambda: is_drained() or self._outlasts_outage(), limit_s)
        while self._outlasts_outage():
            log.warning(
                "staying until the outage ends, to answer %d clients and to lose no popped job. Another "
                "signal stops the proxy",
                proxy.waiting_clients(),
            )
            await self._wait(lambda: not self._outlasts_outage(), math.inf)
            await self._wait(lambda: is_drained() or self._outlasts_outage(), limit_s)
        await self._finish_returns()
        if late := [each for each in transports.values() if not each.closing]:
            log.warning("closing %d clients with unfinished requests, such as %s", len(late), late[0].address)
        for client in late:
            client.cut_short()

        def is_done() -> bool:
            return not transports and all(each.confirmed_poll >= poll for each, poll in last_polls.items())

        await self._wait(is_done, FAREWELL_S)
        await asyncio.sleep(self._connections.passed_at + OVERLAP_S - self._network.now())

    async def _finish_returns(self) -> None:
        """Wait for as long as popped jobs keep going back. Each takes two commits, one after the other."""

        def owed() -> int:
            return sum(len(shard.returns) for shard in self._proxy.shards.all)

        def is_below(count: int) -> bool:
            return owed() < count or self._stopping.is_set()

        while (count := owed()) and not self._stopping.is_set():
            if not await self._wait(partial(is_below, count), DRAIN_S):
                break
        if count:
            log.warning("stopping although up to %d jobs of workers that have left are not returned", count)

    def _outlasts_outage(self) -> bool:
        """Return whether this proxy must stay for requests that wait in an outage.

        Their writes may be in the log, and only this proxy's session can get the replies, or return what was
        popped. A proxy that has been replaced also stays for unsent requests, because nobody waits for it to
        exit.
        """
        if self._stopping.is_set():
            return False
        shards = [shard for shard in self._proxy.shards.all if shard.is_in_outage]
        shards = [shard for shard in shards if shard.tracker.nodes() or shard.silent_s < CUT_OFF_S]
        has_open_writes = any(shard.session.has_open_groups for shard in shards)
        if self._successor is None:
            return has_open_writes
        # The new proxy has found a leader. If this one has heard none, the new one serves another cluster.
        silent_s = min(shard.silent_s for shard in self._proxy.shards.all)
        if not shards or self._proxy.now - silent_s < self._replaced_at - FAILOVER_S:
            return False
        return has_open_writes or any(client.awaits_leader for client in self._proxy.clients)

    async def _wait(self, condition: Callable[[], bool], limit_s: float) -> bool:
        """Wait until a condition is true, but at most for `limit_s`. Return whether it is true."""
        ends_at = self._network.now() + limit_s
        while not condition() and self._network.now() < ends_at:  # noqa: ASYNC110
            await asyncio.sleep(TICK_S)
        return condition()


@dataclass(slots=True)
class _OpenedPorts:
    """Listening sockets by their use."""

    plain: list[socket.socket] = field(default_factory=list)
    encrypted: list[socket.socket] = field(default_factory=list)
    http: list[socket.socket] = field(default_factory=list)
    addresses: list[str] = field(default_factory=list)
    """Addresses for clients, for the log."""


async def _open(ports: ProxyPorts, fail_fast_port: int, sockets: ListeningSockets) -> _OpenedPorts:
    """Open or inherit all ports, without accepting connections yet. Raises OSError."""
    opened = _OpenedPorts()
    if ports.port and ports.port != ports.tls_port:
        opened.plain, opened.addresses = await sockets.tcp("--port", ports.bind, ports.port)
    if ports.tls_port:
        opened.encrypted, addresses = await sockets.tcp("--tls-port", ports.bind, ports.tls_port)
        opened.addresses += [f"{address} (TLS)" for address in addresses]
    if fail_fast_port:
        listening, addresses = await sockets.tcp("--fail-fast-port", ports.bind, fail_fast_port)
        (opened.encrypted if ports.tls_port else opened.plain).extend(listening)
        opened.addresses += [f"{address} (fail-fast)" for address in addresses]
    if ports.unixsocket:
        opened.plain.append(sockets.unix(ports.unixsocket, ports.unixsocketperm))
        opened.addresses.append(ports.unixsocket)
    if ports.http_port:
        opened.http, _ = await sockets.tcp("--http-port", ports.http_bind, ports.http_port)
    return opened
