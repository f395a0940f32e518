"""Temporary clusters of real nodes."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Self

from ironkv.client.connection import PASSWORDS
from ironkv.local.cluster import NodeSet, Sections, TomlValue, node_file
from ironkv.local.nodes import Node, Settings
from ironkv.testing.ports import free_ports


class Cluster(NodeSet):
    """A temporary cluster on free ports in its own directory, which `close` deletes.

    `settings` go into every node's file: `{"raft": {"reads": "read_index"}}`. The HTTP ports are off unless
    `settings` contain `{"http": {"enabled": True}}`.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        parent: Path | None = None,
        settings: Sections | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="ironkv-", dir=parent))
        self._settings = settings or {}
        self._environment = {**surroundings(), **(environment or {})}
        ports = free_ports(3 * size)
        members = [(f"node{i + 1}", ports[3 * i], ports[3 * i + 1]) for i in range(size)]
        http_ports = {members[i][0]: ports[3 * i + 2] for i in range(size)}
        config = self.directory / "config"
        config.mkdir()
        nodes = []
        for node_id, _, _ in members:
            nodes.append(self._node(node_id, node_file(node_id, members, self._settings, http_ports)))
        super().__init__(nodes)

    def _node(self, node_id: str, file: str) -> Node:
        path = self.directory / "config" / f"{node_id}.toml"
        path.write_text(file)
        return Node(Settings.read(path), self.directory, environment=self._environment)

    def newcomer(self, node_id: str, by: Node, otherwise: Mapping[str, TomlValue] | None = None) -> Node:
        """Return a new node that joins through the node `by` when it is started.

        The new node is not in `nodes` yet. `otherwise` goes into its cluster section.
        """
        port, cluster_port, http_port = free_ports(3)
        cluster = {
            **self._settings.get("cluster", {}), "enabled": True, "join": by.address, **(otherwise or {})
        }  # fmt: skip
        settings = {**self._settings, "cluster": cluster}
        file = node_file(node_id, [(node_id, port, cluster_port)], settings, {node_id: http_port})
        return self._node(node_id, file)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Kill all nodes and delete the directory. No data is kept, so no node needs to stop gracefully."""
        for node in self.nodes:
            node.resume()
        self.kill_all()
        shutil.rmtree(self.directory, ignore_errors=True)


def surroundings() -> dict[str, str]:
    """Return the environment for a throwaway node: this tool's code, and none of the user's settings."""
    root = str(Path(__file__).resolve().parents[2])
    theirs = ("IRONKV_", *PASSWORDS)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(theirs)}
    path = kept.get("PYTHONPATH", "")
    return {**kept, "PYTHONPATH": os.pathsep.join([root, path]) if path else root}
