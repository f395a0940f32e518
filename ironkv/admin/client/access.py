"""How a tool reaches a cluster: one node's address, with the login and TLS context for all nodes."""

import ssl
from dataclasses import dataclass, replace
from typing import Final

from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply
from ironkv.system import tls

CONNECT_S: Final = 10.0
"""Maximum seconds for connecting and logging in, however long the commands may take."""


class Unreachable(OSError):
    """A node that cannot be reached or rejects the login. The message gives its address and the reason."""

    def __init__(self, message: str, login_reply: ErrorReply | None = None) -> None:
        super().__init__(message)
        self.login_reply = login_reply
        """Error with which the node has answered AUTH; None if the failure was another one."""


class StillLoading(Unreachable):
    """The node answered AUTH with LOADING, because it cannot check passwords until its data is loaded."""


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
    """Id of the node, such as `node1`; empty if unknown. A certificate for this id is accepted, too."""
    checks_name: bool = True
    """Whether the certificate must be for the host or the node id. False accepts any trusted certificate."""

    def for_node(self, host: str, port: int, name: str = "") -> Access:
        """Return the same login for another node. `name` is the id of that node, if known."""
        return replace(self, host=host, port=port, name=name)

    def connect(self, host: str = "", port: int = 0, name: str = "", timeout: float = 10.0) -> Client:
        """Open a connection and log in, at `host` and `port`, or by default at this object's own address.

        `name` is the id of the node at that address. With TLS, the node's certificate must be for the host or
        for the id. `timeout` is the number of seconds for which each later command waits for its reply.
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
            client.set_timeout(timeout)
        except (OSError, ErrorReply, InvalidReply) as error:
            if client is not None:
                client.close()
            message = f"{where}: {getattr(error, 'strerror', None) or error}"
            if not isinstance(error, ErrorReply):
                raise Unreachable(message) from None
            if error.code == "LOADING":
                raise StillLoading(message, error) from None
            raise Unreachable(message, error) from None
        return client

    def _check(self, client: Client, host: str, name: str) -> None:
        if self.context is None or self.context.verify_mode is ssl.CERT_NONE or not self.checks_name:
            return
        assert isinstance(client.socket, ssl.SSLSocket)
        wanted = [each for each in (self.sni or host, name) if each]
        if not tls.is_for(client.socket.getpeercert(), *wanted):
            reason = f"the certificate is not for {' or '.join(wanted)}"
            raise ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, reason)
