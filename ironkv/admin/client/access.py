"""Access to the nodes of a cluster: an address, and the login and TLS context for all of them."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, replace
from typing import Final

from ironkv.admin.client.connection import Client, ErrorReply, ProtocolFault, mapped, maps
from ironkv.system import tls

CONNECT_S: Final = 10.0
"""Maximum seconds for connecting and logging in, however long the commands may take."""


class Unreachable(OSError):
    """A node that cannot be reached or rejects the login. The message gives its address and the reason."""


class StillLoading(Unreachable):
    """A node that cannot check the password yet, because it loads its state."""


@dataclass(frozen=True, slots=True)
class Access:
    """Address of one node, and the credentials for all nodes of its cluster."""

    host: str = "127.0.0.1"
    port: int = 6379
    user: str = ""
    password: str | None = None
    context: ssl.SSLContext | None = None
    sni: str = ""
    name: str = ""
    """Id of the node, if known. Its certificate may be for the id instead of the host."""

    def to_leader(self) -> Access | None:
        """Return access to the leader that this node reports; None without one.

        Raises Unreachable, ErrorReply.
        """
        with self.connect() as client:
            leader = mapped(client.call("RAFT", "STATUS"))["leader"]
            members = maps(client.call("RAFT", "MEMBERS"))
        for each in members:
            if each["id"] == leader:
                return replace(self, host=each["host"], port=each["port"], name=leader)
        return None

    def connect(self, host: str = "", port: int = 0, name: str = "", timeout: float = 10.0) -> Client:
        """Open an authenticated connection to this node, or to another node of its cluster.

        The certificate may be for the node's `name` as well as for its host. `timeout` is in seconds.
        Raises Unreachable.
        """
        host = host or self.host
        port = port or self.port
        where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        client: Client | None = None
        try:
            client = Client(host, port, min(timeout, CONNECT_S), self.context, self.sni)
            self._check(client, host, name or self.name)
            if self.password is not None:
                client.authenticate(self.password, self.user)
            client.socket.settimeout(timeout)
        except (OSError, ErrorReply, ProtocolFault) as error:
            if client is not None:
                client.close()
            loads = isinstance(error, ErrorReply) and error.code == "LOADING"
            kind = StillLoading if loads else Unreachable
            raise kind(f"{where}: {getattr(error, 'strerror', None) or error}") from None
        return client

    def _check(self, client: Client, host: str, name: str) -> None:
        if self.context is None or self.context.verify_mode is ssl.CERT_NONE:
            return
        assert isinstance(client.socket, ssl.SSLSocket)
        wanted = [each for each in (self.sni or host, name) if each]
        if not tls.is_for(client.socket.getpeercert(), *wanted):
            raise ssl.SSLCertVerificationError(f"the certificate is not for {' or '.join(wanted)}")
