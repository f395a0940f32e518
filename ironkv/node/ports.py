"""Ports: opens a node's client ports and its cluster port, and reloads their TLS certificates."""

import asyncio
import logging
import signal
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from ironkv.errors import CommandError, FatalError
from ironkv.replication.peers.secret import SECRET_MIN
from ironkv.server.listener import Listener
from ironkv.system import tls
from ironkv.system.certificates import Certificates
from ironkv.system.internal_errors import start_task
from ironkv.system.listening import listen_unix, open_port, remove_unix

if TYPE_CHECKING:
    from ironkv.config.settings import ClusterSection
    from ironkv.replication.peers.links import Links
    from ironkv.server.server import Fields, Server

log = logging.getLogger(__name__)

CERTIFICATES: Final = (
    "tls.cert_file",
    "tls.key_file",
    "tls.client_cert_file",
    "tls.client_key_file",
    "tls.ca_cert_file",
    "tls.auth_clients",
    "tls.min_version",
)


def cluster_secret(cluster: ClusterSection) -> bytes:
    """Return the shared secret as it was saved, for `Identity`; empty if there is none. Raises FatalError."""
    if not cluster.secret_file:
        return cluster.secret.encode("utf-8", "surrogateescape")
    try:
        secret = Path(cluster.secret_file).read_bytes()
    except OSError as error:
        raise FatalError(f"cluster.secret_file {cluster.secret_file}: {error.strerror}") from error
    if len(secret.strip()) < SECRET_MIN:
        raise FatalError(
            f"cluster.secret_file {cluster.secret_file}: the secret must have at least {SECRET_MIN} bytes; "
            "create one with `openssl rand -hex 32`"
        )
    return secret


class HttpPort(Protocol):
    """HTTP server of this node."""

    def renew(self, context: ssl.SSLContext, of_peers: ssl.SSLContext) -> None:
        """Use other TLS contexts for new connections to this port, and to the HTTP ports of other nodes."""

    def stop(self) -> None: ...


class NodePorts:
    """The listening ports of a node.

    The ports reload their TLS certificates when the files change, on SIGHUP, and after CONFIG SET.
    """

    def __init__(self, server: Server) -> None:
        self._settings = server.settings
        self._server = server
        self._plain: Listener | None = None
        self._encrypted: Listener | None = None
        self._unix: Listener | None = None
        self.addresses = ""
        """Addresses at which clients reach the node, for the log."""
        self._links: Links | None = None
        self.http: HttpPort | None = None
        self._renewing: set[asyncio.Task[None]] = set()
        section = self._settings.tls
        names = (self._settings.node.id, server.group.address_book.own.host) if section.cluster else ()
        self.certificates = Certificates(lambda: section.files, self._prepare, names=names)
        server.live_settings.on_change(self._on_setting, *CERTIFICATES)
        server.info.setdefault("host", []).append(self._report)

    async def open_cluster_port(self, links: Links) -> None:
        """Open the port for other nodes. Raises OSError or FatalError."""
        settings = self._settings
        self._links = links
        accepting, links.dialling_tls = self._of_nodes(settings.tls.files)
        await self._open("cluster.port", links.listen, accepting)
        if links.identity.allow_insecure and accepting is None:
            log.warning(
                "cluster.allow_insecure is set: any host that reaches %s:%d can act as a node",
                settings.server.bind,
                settings.cluster.port,
            )

    async def open_client_ports(self, plain: Listener) -> None:
        """Open the client port, the TLS port if it differs, and the Unix socket.

        Raises OSError or FatalError.
        """
        server = self._settings.server
        section = self._settings.tls
        context = self._of_clients(section.files)
        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, self._on_hangup)
        self._plain = plain
        only_tls = section.port == server.port
        opened = []
        if server.port:
            opened = await self._open("server.port", plain.open, context if only_tls else None)
        if only_tls:
            self._encrypted = plain
        elif context is not None:
            self._encrypted = Listener(self._server)
            encrypted = await self._open("tls.port", self._encrypted.open, context)
            log.info("accepting TLS on %s", " ".join(encrypted))
        if server.unixsocket:
            sock = listen_unix(server.unixsocket, int(server.unixsocketperm, 8))
            self._unix = Listener(self._server)
            await self._unix.adopt(sock)
            opened.append(server.unixsocket)
        self.addresses = " ".join(opened)

    async def _open(
        self,
        setting: str,
        listen: Callable[[str, int, ssl.SSLContext | None], Awaitable[None]],
        context: ssl.SSLContext | None,
    ) -> list[str]:
        """Open the port of a setting on the addresses of server.bind, and return these. Raises OSError."""
        bind = self._settings.server.bind
        port = self._settings.value(setting)
        return await open_port(setting, bind, port, lambda host: listen(host, port, context))

    def stop_accepting(self) -> None:
        """Stop accepting clients, and remove the Unix socket."""
        if self._unix is not None:
            remove_unix(self._settings.server.unixsocket)
        for listener in (self._plain, self._encrypted, self._unix):
            if listener is not None:
                listener.stop_accepting()
        self._unix = None

    # -- contexts

    def _of_clients(self, files: tls.Files) -> ssl.SSLContext | None:
        if not self._settings.tls.port:
            return None
        return _checked(tls.server_context, files)

    def of_http(self, files: tls.Files) -> ssl.SSLContext | None:
        """Return the TLS context of the HTTP port, or None if that port has no TLS. Raises FatalError.

        The context asks for no client certificate, because health probes and Prometheus have none. A token
        protects the port instead.
        """
        http = self._settings.http
        if not (http.enabled and http.tls):
            return None
        return _checked(tls.server_context, files._replace(clients="no"))

    def _of_nodes(self, files: tls.Files) -> tuple[ssl.SSLContext | None, ssl.SSLContext | None]:
        """Return the TLS contexts for incoming and for outgoing connections between nodes.

        Both sides of such a connection must present a certificate. Without `tls.cluster`, both contexts are
        None.
        """
        if not self._settings.tls.cluster:
            return None, None
        accepting = _checked(tls.server_context, files._replace(clients="yes"))
        return accepting, _checked(tls.client_context, files)

    # -- new certificates

    def _on_setting(self) -> None:
        try:
            if self._settings.uses_tls:
                self.certificates.reload()
        except tls.TlsError as error:
            raise CommandError(f"ERR CONFIG SET failed - {error}") from None

    def _on_hangup(self) -> None:
        if self._settings.uses_tls:
            self.certificates.request_reload()

    def _report(self) -> Fields:
        """Yield the fields of INFO on the certificates in use."""
        if self._settings.uses_tls:
            for name, validity in self.certificates.validity.items():
                yield f"host_tls_{name}_not_before", validity.not_before
                yield f"host_tls_{name}_not_after", validity.not_after
            yield "host_tls_reload_error", " ".join(self.certificates.error.split())
            if rejection := self.certificates.rejection:
                yield "host_tls_rejection", " ".join(rejection.text.split())
                yield "host_tls_rejection_is_certain", int(rejection.is_certain)

    def _prepare(self, files: tls.Files) -> Callable[[], None]:
        """Build the TLS contexts of all ports from `files`, and return a function that installs them.

        Nothing changes until that function is called, so a wrong file leaves the old certificates in use.
        Open connections are not affected. Raises TlsError.
        """
        try:
            client = self._of_clients(files)
            accepting, dialling = self._of_nodes(files)
            of_http = self.of_http(files)
            of_http_peers = of_http and tls.verifying_context(files.authority)
        except (FatalError, OSError) as error:
            raise tls.TlsError(str(error)) from None

        def install() -> None:
            if self.http is not None and of_http is not None and of_http_peers is not None:
                self.http.renew(of_http, of_http_peers)
            task = start_task(self._renew(client, accepting, dialling))
            self._renewing.add(task)
            task.add_done_callback(self._renewing.discard)

        return install

    async def _renew(
        self,
        client: ssl.SSLContext | None,
        accepting: ssl.SSLContext | None,
        dialling: ssl.SSLContext | None,
    ) -> None:
        if self._encrypted is not None and client is not None:
            await self._encrypted.renew(client)
        if self._links is not None and accepting is not None:
            await self._links.renew(accepting, dialling)


def _checked(make: tls.Maker, files: tls.Files) -> ssl.SSLContext:
    try:
        return make(files)
    except tls.TlsError as error:
        raise FatalError(str(error)) from error.__cause__
