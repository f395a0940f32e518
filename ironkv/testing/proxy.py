"""A temporary `ironkv proxy`."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Sequence

from ironkv.admin.local.cluster import TIMEOUT, wait_for
from ironkv.admin.local.nodes import Node
from ironkv.testing.ports import free_ports
from ironkv.testing.workspace import Workspace


class Proxy:
    """A proxy for some nodes in a child process, on a free port. It speaks TLS if the nodes do."""

    def __init__(self, workspace: Workspace, nodes: Sequence[Node]) -> None:
        """Start the proxy, and wait until it listens. Raises RuntimeError with its log."""
        [self.port] = free_ports(1)
        first = nodes[0]
        self.url = first.url.removesuffix(f"{first.host}:{first.port}") + f"127.0.0.1:{self.port}"
        self.log_path = workspace.directory / "ironkv_proxy.log"
        words = [sys.executable, "-m", "ironkv.cli", "proxy", "--bind", "127.0.0.1", "--port", str(self.port)]
        # A test on a busy machine must not fail because an election is slow.
        words += ["--failover-timeout", str(TIMEOUT), *self._tls_options(first)]
        with self.log_path.open("ab") as log:
            self.child = subprocess.Popen(
                [*words, *(node.address for node in nodes)],
                cwd=workspace.directory,
                env=workspace.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                process_group=workspace.process_group,
            )
        try:
            wait_for(self._listens, "the proxy listens", pause=0.01)
        except BaseException:
            self.kill()
            raise

    def _tls_options(self, node: Node) -> list[str]:
        tls = node.settings.tls
        if tls is None:
            return []
        certificate = tls["cert_file"]
        key = tls["key_file"]
        return [
            "--tls", "--insecure", "--cert", certificate, "--key", key,
            "--tls-port", str(self.port), "--tls-cert-file", certificate, "--tls-key-file", key,
            "--tls-ca-cert-file", tls.get("ca_cert_file", ""),
            "--tls-auth-clients", tls.get("auth_clients", "yes"),
        ]  # fmt: skip

    def _listens(self) -> bool:
        if self.child.poll() is not None:
            raise RuntimeError(
                f"the proxy ended with status {self.child.returncode}:\n{self.log_path.read_text()}"
            )
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()
