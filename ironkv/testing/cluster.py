"""Temporary clusters of real nodes."""

from collections.abc import Mapping
from pathlib import Path
from typing import Self

from ironkv.admin.local.cluster import NodeSet, Sections, TomlValue, node_file
from ironkv.admin.local.nodes import Node
from ironkv.testing.ports import free_ports
from ironkv.testing.proxy import Proxy
from ironkv.testing.workspace import Workspace, wait_until_loaded


class Cluster(NodeSet):
    """A cluster of real nodes for a test, in child processes, on free ports and in a temporary directory.

    `with Cluster(3) as cluster:` starts three nodes and waits for a leader. Leaving the block kills the nodes
    and deletes their data. `cluster.start()` restarts any nodes that the test has stopped.

    The temporary directory is created in `parent`. `settings` has the sections of a TOML file, such as
    `{"limits": {"maxmemory": "64mb"}}`, and `environment` has additional environment variables. Both apply to
    every node.
    """

    def __init__(
        self,
        size: int = 3,
        *,
        parent: Path | None = None,
        settings: Sections | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        if size < 1:
            raise ValueError("a cluster needs at least one node")
        self._workspace = Workspace(parent, environment)
        self.directory = self._workspace.directory
        self._settings = settings or {}
        self._proxy: Proxy | None = None
        self._fail_fast_proxy: Proxy | None = None
        ports = free_ports(3 * size)
        members = [(f"node{i + 1}", ports[3 * i], ports[3 * i + 1]) for i in range(size)]
        http_ports = {members[i][0]: ports[3 * i + 2] for i in range(size)}
        super().__init__(
            [self._node(name, node_file(name, members, self._settings, http_ports)) for name in http_ports],
            is_new=True,
        )

    def _node(self, node_id: str, text: str) -> Node:
        workspace = self._workspace
        return Node(
            workspace.configure(node_id, text),
            workspace.directory,
            environment=workspace.environment,
            process_group=workspace.process_group,
        )

    @property
    def url(self) -> str:
        """URL of a proxy for the nodes, so that its clients stay connected through `kill_leader`."""
        return self.proxy().url

    @property
    def fail_fast_url(self) -> str:
        """URL of a proxy's port for web processes, whose requests get CLUSTERDOWN in an outage."""
        # This is a second proxy, because `proxy` may run an older version that does not have the option.
        if self._fail_fast_proxy is None:
            self._fail_fast_proxy = Proxy(self._workspace, self.nodes, fail_fast=True)
        return self._fail_fast_proxy.url

    def proxy(self) -> Proxy:
        """Return the cluster's proxy. The first call starts it, and raises RuntimeError if that fails."""
        if self._proxy is None:
            self._proxy = Proxy(self._workspace, self.nodes)
        return self._proxy

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of each node, as clients of Sentinel and of Redis Cluster take them."""
        return [(node.host, node.port) for node in self.nodes]

    def kill_leader(self) -> Node:
        """Kill the leader with SIGKILL, and return it immediately, without waiting for the election.

        Raises NeverHappened if there is no leader.
        """
        leader = self.wait_for_leader()
        leader.kill()
        return leader

    def found(self) -> None:
        """Create a new, empty cluster after all nodes have lost their data. The URLs stay valid."""
        super().found()
        for proxy in (self._proxy, self._fail_fast_proxy):
            if proxy is not None:
                proxy.restart()  # a running proxy never switches to an unrelated cluster

    def newcomer(self, node_id: str, by: Node, otherwise: Mapping[str, TomlValue] | None = None) -> Node:
        """Create a node that will join the cluster through the existing node `by`, and return it unstarted.

        The caller must start the node and append it to `nodes`. `otherwise` has additional settings for the
        section `[cluster]` of the new node.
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
            for node in self.nodes:
                if node.process() is None:
                    node.start()
            for node in self.nodes:
                wait_until_loaded(node)
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all nodes and delete the directory. No data is kept, so no node needs to stop gracefully."""
        for proxy in (self._proxy, self._fail_fast_proxy):
            if proxy is not None:
                proxy.kill()
        for node in self.nodes:
            node.resume()
        self.kill_all()
        self._workspace.delete()
