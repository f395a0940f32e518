"""A proxy on this machine, in front of local nodes."""

from __future__ import annotations

import socket
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ironkv.admin.local.background import BackgroundProgram
from ironkv.admin.local.nodes import Node

HOST: Final = "127.0.0.1"
PROXY_ID: Final = "proxy"


class LocalProxy(BackgroundProgram):
    """`ironkv proxy` for these nodes, which must be those of the first shard if there are shards."""

    def __init__(self, port: int, nodes: Sequence[Node], directory: Path) -> None:
        super().__init__(PROXY_ID, directory, environment=None, process_group=None)
        self.port = port
        self._nodes = nodes

    def _command_line(self) -> list[str]:
        return proxy_command_line(self.port, self._nodes)


def proxy_command_line(port: int, nodes: Sequence[Node]) -> list[str]:
    """Return the words that start a proxy on the loopback interface, in the directory of these nodes.

    If the nodes accept only TLS, the proxy does, too, and uses the certificate of the first node.
    """
    words = [sys.executable, "-m", "ironkv.cli", "proxy", *(node.address for node in nodes)]
    words += ["--bind", HOST, "--port", str(port)]
    tls = nodes[0].settings.tls
    if tls is None:
        return words
    certificate = tls["cert_file"]
    key = tls["key_file"]
    words += ["--tls", "--cert", certificate, "--key", key]
    words += ["--tls-port", str(port), "--tls-cert-file", certificate, "--tls-key-file", key]
    words += ["--tls-auth-clients", tls.get("auth_clients", "yes")]
    if authorities := tls.get("ca_cert_file"):
        words += ["--cacert", authorities, "--tls-ca-cert-file", authorities]
    return words


def accepts_connections(port: int) -> bool:
    """Return whether anything listens on this port of the loopback interface."""
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0
