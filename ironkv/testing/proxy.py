"""A temporary `ironkv proxy`."""

import subprocess
from collections.abc import Sequence

from ironkv.admin.local.cluster import TIMEOUT, wait_for
from ironkv.admin.local.nodes import Node
from ironkv.admin.local.proxy import accepts_connections, proxy_command_line
from ironkv.testing.ports import free_ports
from ironkv.testing.workspace import Workspace


class Proxy:
    """An `ironkv proxy` in front of a test's nodes. It runs in a child process, on a free port.

    It uses TLS if the nodes do. With `fail_fast`, `port` and `url` are those of its `--fail-fast-port`.
    """

    def __init__(self, workspace: Workspace, nodes: Sequence[Node], *, fail_fast: bool = False) -> None:
        """Start the proxy, and wait until it listens. Raises RuntimeError with its log."""
        [self.port] = free_ports(1)
        first = nodes[0]
        self.url = first.url.removesuffix(f"{first.host}:{first.port}") + f"127.0.0.1:{self.port}"
        self.log_path = workspace.directory / "ironkv_proxy.log"
        if fail_fast:
            [unused_port] = free_ports(1)
            words = [*proxy_command_line(unused_port, first), "--fail-fast-port", str(self.port)]
        else:
            words = proxy_command_line(self.port, first)
        # A test on a busy machine must not fail because an election is slow.
        words += ["--failover-timeout", str(TIMEOUT)]
        words += [node.address for node in nodes]
        if first.settings.tls is not None:  # the certificate of a test may be for any name
            words.append("--insecure")
        self._words = words
        self._workspace = workspace
        self._start()

    def _start(self) -> None:
        workspace = self._workspace
        with self.log_path.open("ab") as log:
            self.child = subprocess.Popen(
                self._words,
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

    def _listens(self) -> bool:
        if self.child.poll() is not None:
            log = self.log_path.read_text(errors="replace")
            raise RuntimeError(f"the proxy exited with status {self.child.returncode}:\n{log}")
        return accepts_connections(self.port)

    def restart(self) -> None:
        """Kill the proxy, and start a new one on the same port."""
        self.kill()
        self._start()

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()
