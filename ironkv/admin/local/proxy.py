"""A proxy on this machine, in front of local nodes."""

import socket
import sys
from pathlib import Path
from typing import Final
from urllib.parse import quote

from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.admin.local.background import BackgroundProgram
from ironkv.admin.local.nodes import Node

HOST: Final = "127.0.0.1"
PROXY_ID: Final = "proxy"
PROXY_PORT: Final = 6379
"""Port of the proxy in production and in the guides. The fail-fast port is the next one."""
ANSWER_S: Final = 3.0


class LocalProxy(BackgroundProgram):
    """`ironkv proxy` for the cluster in a directory. It uses TLS if `node` does."""

    def __init__(self, port: int, node: Node, directory: Path, fail_fast_port: int = 0) -> None:
        super().__init__(PROXY_ID, directory, environment=None, process_group=None)
        self.port = port
        self.fail_fast_port = fail_fast_port
        """The port for web processes, or 0 if the proxy has none."""
        self._node = node

    def url(self, port: int) -> str:
        """Return the URL for one of the proxy's ports. The word PASSWORD stands in for a password."""
        scheme = "redis" if self._node.settings.tls is None else "rediss"
        login = f"{quote(self._node.user, safe='')}:PASSWORD@" if self._node.password else ""
        return f"{scheme}://{login}{HOST}:{port}"

    def _command_line(self) -> list[str]:
        words = [*proxy_command_line(self.port, self._node), "--dir", str(self.directory)]
        if self.fail_fast_port:
            words += ["--fail-fast-port", str(self.fail_fast_port)]
        if self.process() is not None:
            words.append("--replace")
        return words

    def serves(self) -> bool:
        """Return whether a leader answers through the proxy, if only by asking for a password."""
        try:
            with Client(HOST, self.port, ANSWER_S, self._node.access.context) as client:
                client.call("PING")
        except ErrorReply as error:
            return outcome_of(error) is Outcome.FINAL
        except OSError, InvalidReply:
            return False
        return True


def proxy_command_line(port: int, node: Node) -> list[str]:
    """Return the command line that starts a proxy on `port` of the loopback interface.

    The caller must append the options that name the nodes. If `node` accepts only TLS, so does the proxy. The
    proxy then uses that node's certificate files, and must be started in that node's directory.
    """
    # Without -P, a cluster in the checkout of another version would get the proxy of that version.
    words = [sys.executable, "-P", "-m", "ironkv.cli", "proxy", "--bind", HOST, "--port", str(port)]
    tls = node.settings.tls
    if tls is None:
        return words
    words += ["--tls"]
    if own := node.settings.client_certificate:
        words += ["--cert", own[0], "--key", own[1]]
    words += ["--tls-port", str(port), "--tls-cert-file", tls["cert_file"], "--tls-key-file", tls["key_file"]]
    words += ["--tls-auth-clients", tls.get("auth_clients", "yes")]
    if authorities := tls.get("ca_cert_file"):
        words += ["--cacert", authorities, "--tls-ca-cert-file", authorities]
    return words


def accepts_connections(port: int) -> bool:
    """Return whether anything listens on this port of the loopback interface."""
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
