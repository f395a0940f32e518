"""A temporary standalone node."""

from collections.abc import Mapping
from pathlib import Path
from typing import Self

from ironkv.admin.local.cluster import NodeSet, Sections, node_file
from ironkv.admin.local.nodes import Node
from ironkv.admin.local.processes import Process
from ironkv.testing.ports import free_ports
from ironkv.testing.workspace import Workspace, wait_until_loaded


class Server(Node):
    """A real node in a child process, on a free port and in a temporary directory.

    `with Server() as server:` starts the node. Leaving the block kills it and deletes its data. Clients
    connect to `url`, or to `host` and `port`. After `kill` or `stop`, `start` brings it back with the same
    port and data.

    `settings` has the sections of a TOML file: `{"limits": {"maxmemory": "64mb"}}`. The HTTP port is off
    unless they contain `{"http": {"enabled": True}}`. The directory is created in `parent`, by default in the
    system's temporary directory. `environment` has additional variables for the process.
    """

    def __init__(
        self,
        *,
        parent: Path | None = None,
        settings: Sections | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self._is_new_member = bool((settings or {}).get("cluster", {}).get("enabled"))
        workspace = self._workspace = Workspace(parent, environment)
        port, cluster_port, http_port = free_ports(3)
        text = node_file("node1", [("node1", port, cluster_port)], settings or {}, {"node1": http_port})
        super().__init__(
            workspace.configure("node1", text),
            workspace.directory,
            environment=workspace.environment,
            process_group=workspace.process_group,
        )

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def start(self) -> Process:
        """Start the node unless it runs, and wait until it serves. Raises RuntimeError with its log."""
        process = self.process() or super().start()
        wait_until_loaded(self)
        if self._is_new_member and (facts := self.facts()) and facts.awaits_founding:
            NodeSet([self], is_new=True).wait_for_leader()
        self._is_new_member = False
        return process

    def flush(self) -> None:
        """Delete all keys, scripts and functions. Users and settings stay. Raises OSError and ErrorReply."""
        with self.connect() as client:
            for command in (("FLUSHALL",), ("SCRIPT", "FLUSH"), ("FUNCTION", "FLUSH")):
                client.call(*command)

    def close(self) -> None:
        """Kill the node and delete its directory."""
        self.kill()
        self._workspace.delete()
