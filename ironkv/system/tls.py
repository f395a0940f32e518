"""TLS contexts, and the listening ports for clients, for other nodes and for HTTP.

This module creates `ssl.SSLContext` objects from PEM files, and checks whether other nodes would accept a
certificate. `Port` listens with or without TLS, and can switch to new certificates without closing.

A private key that all users can read causes only a warning, because container secrets often have such
permissions.
"""

import asyncio
import contextlib
import errno
import inspect
import logging
import os
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final, NamedTuple, Self
from weakref import WeakSet

from ironkv.errors import IronKVError
from ironkv.system import heap
from ironkv.system.failures import HANDSHAKES, FailureLog, reason_of
from ironkv.system.internal_errors import start_task
from ironkv.system.open_files import descriptor_ceiling
from ironkv.system.user_input import pem_file

log = logging.getLogger(__name__)

VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
CLIENT_CERTIFICATES: Final = {
    "no": ssl.CERT_NONE,
    "optional": ssl.CERT_OPTIONAL,
    "yes": ssl.CERT_REQUIRED,
}
HANDSHAKE_S: Final = 10.0
BACKLOG: Final = 4096
AT_ONCE: Final = 16
"""Maximum connections accepted in one iteration of the event loop."""
NO_FILE_S: Final = 1.0
"""Seconds without accepting connections after the process has run out of file descriptors."""
READ_BUFFER_BYTES: Final = 256 << 10
"""Bytes that the event loop allocates for each TLS connection, however little that connection receives."""
_NO_FILE: Final = {errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM}
_INVALID_PURPOSE: Final = 26
"""OpenSSL's X509_V_ERR_INVALID_PURPOSE."""
_OUTSIDE_OF_VALIDITY: Final = (9, 10)
"""OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and X509_V_ERR_CERT_HAS_EXPIRED."""


class TlsError(IronKVError):
    """The files do not form a valid context."""


class OwnCertificate(NamedTuple):
    """Paths of a certificate and its key, and the names of their settings for error messages."""

    path: str
    key_path: str
    setting: str
    key_setting: str


class Files(NamedTuple):
    """Files and options of a TLS context. The files are in PEM format."""

    certificate: str
    """File with the certificate and any intermediate certificates."""
    key: str
    authority: str
    """File with the trusted authorities. It may be empty if no certificate is verified."""
    clients: str = "yes"
    """Whether clients must present a certificate: `yes`, `optional` or `no`."""
    minimum: str = "TLSv1.2"
    client_certificate: str = ""
    """File with the certificate for outgoing connections; empty to use `certificate` for these, too."""
    client_key: str = ""

    def own(self, *, as_client: bool) -> OwnCertificate:
        """Return the certificate to present in outgoing connections, or in incoming ones."""
        if as_client and self.client_certificate:
            return OwnCertificate(
                self.client_certificate, self.client_key, "tls.client_cert_file", "tls.client_key_file"
            )
        return OwnCertificate(self.certificate, self.key, "tls.cert_file", "tls.key_file")


Maker = Callable[[Files], ssl.SSLContext]

_sessions: Final[WeakSet[ssl.SSLObject]] = WeakSet()


class _CountedSession(ssl.SSLObject):
    """TLS session of a connection in an event loop. It lives as long as the connection's read buffer."""

    def __new__(cls) -> Self:
        session = super().__new__(cls)
        _sessions.add(session)
        return session


def read_buffer_bytes() -> int:
    """Return the bytes that are allocated for the read buffers of all connections with our contexts."""
    return len(_sessions) * READ_BUFFER_BYTES


def release_read_buffer(transport: asyncio.BaseTransport) -> None:
    """Return the pages of a new TLS connection's read buffer to the system, until the connection needs them.

    uvloop allocates a large read buffer for each TLS connection. On a busy node, `malloc` takes it from freed
    memory that is still resident. So even idle connections would occupy real memory: 250 MB for 5,000
    connections. Discarding the buffer's contents is safe, because uvloop copies all data out of the buffer
    immediately after each read.
    """
    protocol = transport.get_extra_info("uvloop.sslproto")
    if protocol is not None:
        heap.discard(protocol.get_buffer(0))


def server_context(files: Files) -> ssl.SSLContext:
    """Create the context of a listening port. Raises TlsError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _load(context, files, files.own(as_client=False))
    context.verify_mode = CLIENT_CERTIFICATES[files.clients]
    if context.verify_mode is not ssl.CERT_NONE and not files.authority:
        raise TlsError(f"tls.auth_clients is {files.clients!r}: this requires tls.ca_cert_file")
    return context


def client_context(files: Files) -> ssl.SSLContext:
    """Create the context for outgoing connections to other nodes, with mutual TLS. Raises TlsError.

    The context verifies the other node's certificate against the CA, but does not check the host name. Nodes
    may be configured by IP addresses that no certificate contains. So the caller must check the certificate's
    names with `is_for`, which can also accept the node's id.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    if not files.authority:
        raise TlsError("TLS between nodes needs tls.ca_cert_file")
    _load(context, files, files.own(as_client=True))
    return context


def _load(context: ssl.SSLContext, files: Files, own: OwnCertificate) -> None:
    context.sslobject_class = _CountedSession
    context.minimum_version = VERSIONS[files.minimum]
    for setting, path in ((own.setting, own.path), (own.key_setting, own.key_path)):
        if not path:
            raise TlsError(f"TLS needs {setting}")
    doing = f"{own.setting} {own.path}, {own.key_setting} {own.key_path}"
    try:
        load_certificate(context, own.path, own.key_path, _no_password)
        mode = os.stat(own.key_path).st_mode
        if files.authority:
            doing = f"tls.ca_cert_file {files.authority}"
            load_authorities(context, files.authority)
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        raise TlsError(f"{doing}: {getattr(error, 'strerror', None) or error}") from error
    if mode & 0o007:
        log.warning("%s %s is readable by all users: restrict its permissions", own.key_setting, own.key_path)


@contextmanager
def _naming_bad_pem() -> Iterator[None]:
    """Replace OpenSSL's message for a file that it cannot parse, which is only `PEM lib`."""
    try:
        yield
    except ssl.SSLError as error:
        if "PEM lib" not in str(error):
            raise
        raise ssl.SSLError(
            error.errno,
            "a certificate or the key is missing, cut off or not in PEM format. Each must have its own BEGIN "
            "and END lines",
        ) from error


def load_certificate(
    context: ssl.SSLContext,
    certificate: str | Path,
    key: str | Path | None,
    password: Callable[[], str] | str | None = None,
) -> None:
    """Load a user's certificate and its key, which may be in the same file. Raises OSError."""
    with (
        _naming_bad_pem(),
        pem_file(certificate) as certificate_file,
        pem_file(key or certificate) as key_file,
    ):
        context.load_cert_chain(certificate_file, key_file, password)


def load_authorities(context: ssl.SSLContext, path: str | Path) -> None:
    """Trust the certificate authorities in a user's file. Raises OSError."""
    with _naming_bad_pem(), pem_file(path) as file:
        context.load_verify_locations(file)


def verifying_context(authority: str | None, folder: str | None = None) -> ssl.SSLContext:
    """Return a client's context that trusts a user's CA file or folder, or else the system's CAs.

    It accepts the same certificates as the nodes and redis-cli. By default, Python would refuse a CA from a
    plain `openssl req -x509`, and would trust an intermediate CA without its root. Raises OSError.
    """
    with _naming_bad_pem(), pem_file(authority) as file:
        context = ssl.create_default_context(cafile=file, capath=folder)
    context.verify_flags &= ~(ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN)
    return context


def _no_password() -> str:
    raise ValueError("the key is encrypted: it must not have a password")


def names(certificate: Any) -> set[str]:
    """Return a certificate's subject alternative names and its common name, in lower case.

    `certificate` is the dict that `getpeercert` returns.
    """
    found = {value.lower() for _, value in certificate.get("subjectAltName", ())}
    for part in certificate.get("subject", ()):
        found |= {value.lower() for name, value in part if name == "commonName"}
    return found


def is_for(certificate: Any, *wanted: str) -> bool:
    """Return whether a certificate is valid for one of these names. `*.` in it matches one label."""
    known = names(certificate)
    for name in wanted:
        lower = name.lower()
        _, dot, domain = lower.partition(".")
        if lower in known or (dot and f"*.{domain}" in known):
            return True
    return False


class Rejection(NamedTuple):
    """Reason why other nodes would reject a node's certificate."""

    text: str
    """The file, the cause and the remedy."""
    is_certain: bool
    """False if the certificate may still work: the other nodes may trust another CA, or use another name."""
    cause: str
    """The cause alone, in OpenSSL's words if it has found it."""


def peer_rejection(files: Files, *wanted: str) -> Rejection | None:
    """Return why other nodes would reject this node's certificates, or None if they would accept them.

    The node runs a TLS handshake with itself in memory, as both client and server, so that OpenSSL does all
    its usual checks. This assumes that the other nodes trust the same CAs. The certificates must also be
    issued for one of the names in `wanted`, by which the other nodes know this one. Raises TlsError if the
    files cannot be loaded.
    """
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    dialler = client_context(files).wrap_bio(back, there)
    acceptor = server_context(files._replace(clients="yes")).wrap_bio(there, back, server_side=True)
    for end in (dialler, acceptor) * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            return _explain(error, files, as_client=end is acceptor)
    for end in (dialler, acceptor):
        if not is_for(end.getpeercert(), *wanted):
            own = files.own(as_client=end is acceptor)
            return Rejection(
                f"the other nodes would reject {own.setting} {own.path}: it is not for "
                f"{' or '.join(wanted)}. Use a certificate for the node's id or host",
                is_certain=False,
                cause="it is for another name",
            )
    return None


def _explain(error: ssl.SSLError, files: Files, *, as_client: bool) -> Rejection:
    """Return the cause and the remedy for a certificate that has failed the verification."""
    own = files.own(as_client=as_client)
    code = getattr(error, "verify_code", None)
    cause = getattr(error, "verify_message", None) or error.reason
    if code == _INVALID_PURPOSE and as_client:
        remedy = (
            "Nodes connect to each other as TLS clients. Use a certificate whose extendedKeyUsage includes "
            "clientAuth, or set a second one in tls.client_cert_file and tls.client_key_file"
        )
    elif code == _INVALID_PURPOSE:
        remedy = "Use a certificate whose extendedKeyUsage includes serverAuth"
    elif code in _OUTSIDE_OF_VALIDITY:
        remedy = "Renew the certificate or its authority, or correct this machine's clock"
    else:
        remedy = (
            "tls.ca_cert_file must contain the issuer, and the certificate's own file must contain any "
            "intermediate certificates"
        )
    return Rejection(
        f"the other nodes would reject {own.setting} {own.path}: {cause}. {remedy}",
        is_certain=code == _INVALID_PURPOSE,
        cause=cause,
    )


def interrupted_sessions() -> list[object]:
    """Return the `SSLObject` of each TLS connection whose read or write the current signal has interrupted.

    Call this from a signal handler that sends data, such as heartbeats. The handler must skip these
    connections. uvloop calls Python's `ssl` module in the middle of updating its own buffers. A nested write
    at that point would send the earlier data twice, and then abort the connection. Connections without TLS
    are safe, because they are handled entirely in compiled code, which Python's signal handlers never
    interrupt.
    """
    sessions = []
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals is vars(ssl) and "self" in frame.f_locals:
            sessions.append(frame.f_locals["self"])
        frame = frame.f_back
    return sessions


class PortLimits(NamedTuple):
    """Limits on the connections that a port has accepted, but has not yet passed to a protocol object."""

    leaves: int
    """File descriptors that the port leaves for more important uses (`open_files`)."""
    handshakes: Callable[[], int]
    """Returns the maximum number of simultaneous TLS handshakes."""
    on_rejection: Callable[[], bytes] = bytes
    """Called when a connection is rejected for lack of descriptors. Returns bytes to send, without TLS."""


class _Acceptor:
    """Accepts connections on one listening socket, and performs their TLS handshakes if TLS is on.

    A connection uses a file descriptor as soon as it is accepted, but limits such as `maxclients` only see it
    after the handshake. So this class limits the handshakes in progress itself. If there are too many, it
    aborts the oldest one. That peer has almost certainly gone silent, because a handshake normally takes
    milliseconds.
    """

    def __init__(
        self,
        sock: socket.socket,
        factory: Callable[[], asyncio.BaseProtocol],
        context: ssl.SSLContext | None,
        limits: PortLimits,
        failures: FailureLog,
    ) -> None:
        self._sock = sock
        self._failures = failures
        self._factory = factory
        self._context = context
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._greeting: dict[asyncio.Task[None], None] = {}
        """Handshakes in progress, the oldest first."""
        self._wait: asyncio.TimerHandle | None = None
        self._listen()

    def _listen(self) -> None:
        self._wait = None
        self._loop.add_reader(self._sock, self._accept)

    def _accept(self) -> None:
        ceiling = descriptor_ceiling(self._limits.leaves)
        for _ in range(AT_ONCE):
            try:
                sock, address = self._sock.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                if error.errno not in _NO_FILE:
                    raise
                log.error(
                    "cannot accept connections for a moment: %s. If this repeats, raise the limit of open "
                    "files (ulimit -n)",
                    error.strerror,
                )
                self._loop.remove_reader(self._sock)
                self._wait = self._loop.call_later(NO_FILE_S, self._listen)
                return
            sock.setblocking(False)
            if sock.fileno() >= ceiling:
                self._reject(sock)
            elif self._context is None:
                start_task(self._connect(sock))
            else:
                start_task(self._greet(sock, address[0]))

    def _reject(self, sock: socket.socket) -> None:
        """Close a connection immediately. If possible, abort a handshake so that the next one fits."""
        error = self._limits.on_rejection()
        with sock, contextlib.suppress(OSError):
            if self._context is None:
                sock.send(error)
        self._keep_handshakes(len(self._greeting) - 1)

    async def _connect(self, sock: socket.socket) -> None:
        with contextlib.suppress(OSError):
            await self._loop.connect_accepted_socket(self._factory, sock)

    def _keep_handshakes(self, count: int) -> None:
        """Abort all handshakes but the newest `count`, and leave at least one."""
        while len(self._greeting) > max(1, count):
            oldest = next(iter(self._greeting))
            del self._greeting[oldest]
            oldest.cancel()

    async def _greet(self, sock: socket.socket, ip: str) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._greeting[task] = None
        self._keep_handshakes(self._limits.handshakes())
        try:
            transport, _ = await self._loop.connect_accepted_socket(
                self._factory, sock, ssl=self._context, ssl_handshake_timeout=HANDSHAKE_S
            )
            release_read_buffer(transport)
        except OSError as error:
            if isinstance(error, ssl.SSLError):  # a mere close is the probe of a load balancer
                self._failures.add(HANDSHAKES, f"a TLS handshake from {ip} failed: {reason_of(error)}")
            # The frames of asyncio refer back to the error. That cycle would hold a buffer of 256 kB.
            error.__traceback__ = None
        finally:
            self._greeting.pop(task, None)
            del task  # a cancelled task refers to this frame: another such cycle

    def close(self) -> None:
        """Stop accepting connections. Handshakes in progress continue."""
        if self._wait is not None:
            self._wait.cancel()
        self._loop.remove_reader(self._sock)
        self._sock.close()


class BindAddress(NamedTuple):
    """An address to listen on."""

    host: str
    optional: bool
    """True if the node may start although this machine does not have the address."""


def bind_addresses(bind: str) -> list[BindAddress]:
    """Parse Redis's `bind`: `127.0.0.1 -::1`. `-` marks an optional address; `*` and `::*` stand for all."""
    hosts = ((word.removeprefix("-"), word.startswith("-")) for word in bind.split())
    return [BindAddress({"*": "0.0.0.0", "::*": "::"}.get(host, host), optional) for host, optional in hosts]


def is_loopback(bind: str) -> bool:
    """Return whether a port that listens on the addresses of `bind` is reachable from this machine only."""
    addresses = bind_addresses(bind)
    return bool(addresses) and all(_is_loopback(each.host) for each in addresses)


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def listen_tcp(found: tuple[Any, ...]) -> socket.socket:
    """Return a socket that listens on one result of `getaddrinfo`. Raises OSError."""
    family, kind, proto, _, address = found
    sock = socket.socket(family, kind, proto)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(address)
        sock.listen(BACKLOG)
    except OSError:
        sock.close()
        raise
    return sock


class Port:
    """Listening port whose TLS context can be replaced. Existing connections keep their old context."""

    def __init__(
        self,
        factory: Callable[[], asyncio.BaseProtocol],
        limits: PortLimits,
        failures: FailureLog | None = None,
    ) -> None:
        """Report failed TLS handshakes to `failures`. By default, they are only logged."""
        self._failures = failures or FailureLog()
        self._factory = factory
        self._limits = limits
        self._sockets: list[socket.socket] = []
        self._servers: list[_Acceptor] = []

    async def open(self, host: str, port: int, context: ssl.SSLContext | None) -> None:
        """Listen on every address of `host`, in addition to those of earlier calls. Raises OSError."""
        loop = asyncio.get_running_loop()
        found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        self._bind(found)
        await self.renew(context)

    async def adopt(self, sock: socket.socket, context: ssl.SSLContext | None) -> None:
        """Serve on a socket that is already listening, and close it at the end."""
        self._sockets.append(sock)
        await self.renew(context)

    def _bind(self, found: list[Any]) -> None:
        with contextlib.ExitStack() as on_failure:
            sockets = [on_failure.enter_context(listen_tcp(each)) for each in dict.fromkeys(found)]
            on_failure.pop_all()
        self._sockets += sockets

    async def renew(self, context: ssl.SSLContext | None) -> None:
        """Use another context for new connections. No connection is refused during the change."""
        before = self._servers
        self._servers = []
        for sock in self._sockets:
            twin = sock.dup()
            twin.setblocking(False)
            self._servers.append(_Acceptor(twin, self._factory, context, self._limits, self._failures))
        for server in before:
            server.close()

    def close(self) -> None:
        """Stop accepting connections."""
        for server in self._servers:
            server.close()
        for sock in self._sockets:
            sock.close()
        self._servers = []
        self._sockets = []
