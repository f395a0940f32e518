"""Connection options of the tools: address, password and TLS, named as in redis-cli."""

from __future__ import annotations

import argparse
import getpass
import os
import ssl
from dataclasses import dataclass, replace
from typing import Final

from ironkv.client.connection import PASSWORDS, Client, ErrorReply, mapped, maps
from ironkv.system import tls

DEFAULTS: Final[dict[str, object]] = {
    "host": "127.0.0.1", "port": 6379, "user": "", "password": None, "askpass": False, "tls": False,
    "sni": "", "cacert": None, "cacertdir": None, "insecure": False, "cert": None, "key": None,
}  # fmt: skip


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
        host, port = host or self.host, port or self.port
        where = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        client: Client | None = None
        try:
            client = Client(host, port, timeout, self.context, self.sni)
            self._check(client, host, name or self.name)
            if self.password is not None:
                client.authenticate(self.password, self.user)
        except (OSError, ErrorReply) as error:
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


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the connection options to a parser. A parent parser may have them, too."""

    def option(*names: str, **how: object) -> None:
        parser.add_argument(*names, default=argparse.SUPPRESS, **how)  # type: ignore[arg-type]

    option("--host", help="address of the node (127.0.0.1)")
    option("-p", "--port", type=int, help="client port of the node (6379)")
    option("--user", help="user to authenticate as (default)")
    option("-a", "--password", "--pass", help=f"password of the user; prefer {' or '.join(PASSWORDS)}")
    option("--askpass", action="store_true", help="prompt for the password")
    option("--tls", action="store_true", help="use TLS")
    option("--sni", metavar="NAME", help="name to expect in the certificates (the host)")
    option("--cacert", metavar="FILE", help="trusted certificate authorities (those of the system)")
    option("--cacertdir", metavar="DIR", help="directory of trusted certificate authorities")
    option("--insecure", action="store_true", help="accept any certificate")
    option("--cert", metavar="FILE", help="client certificate")
    option("--key", metavar="FILE", help="private key of the client certificate")


def access(options: argparse.Namespace) -> Access:
    """Return the access that the parsed options describe. Raises OSError for unusable files."""
    given = {**DEFAULTS, **vars(options)}
    password = given["password"]
    if password is None:
        password = next((os.environ[name] for name in PASSWORDS if os.environ.get(name)), None)
    if given["askpass"]:
        password = getpass.getpass("Password: ")
    context = None
    if given["tls"]:
        context = ssl.create_default_context(cafile=given["cacert"], capath=given["cacertdir"])
        context.check_hostname = False  # `Access._check` does: a certificate may be for the node's id
        if given["insecure"]:
            context.verify_mode = ssl.CERT_NONE
        if given["cert"]:
            context.load_cert_chain(given["cert"], given["key"])
    return Access(given["host"], given["port"], given["user"], password, context, given["sni"])
