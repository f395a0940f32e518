"""Temporary sharded clusters of real nodes."""

import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Self

from ironkv.admin.client import shard_status
from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.local.cluster import TIMEOUT, Sections, wait_for
from ironkv.admin.local.nodes import Node
from ironkv.modules.shards import client as shards
from ironkv.state.slots import SLOTS
from ironkv.testing.cluster import Cluster
from ironkv.testing.proxy import Proxy


class ShardedCluster:
    """A sharded cluster of real nodes for a test, with the hash slots divided evenly among the shards.

    `with ShardedCluster(3) as cluster:` starts the shards `shard1` to `shard3`, with `size` nodes each.
    Leaving the block kills them and deletes their data. Redis Cluster clients connect to `url`, and other
    clients to `proxy().url`.

    The temporary directory is created in `parent`. `settings` has the sections of a TOML file, such as
    `{"limits": {"maxmemory": "64mb"}}`, and `environment` has additional environment variables. Both apply to
    every node.
    """

    def __init__(
        self,
        count: int = 3,
        size: int = 3,
        *,
        parent: Path | None = None,
        settings: Sections | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> None:
        if count < 1:
            raise ValueError("a sharded cluster needs at least one shard")
        self._count = count
        self._size = size
        self._parent = parent
        self._environment = environment
        self._settings = settings or {}
        self._secret = secrets.token_hex(16)
        self._clusters: list[Cluster] = []
        self.shards: dict[str, Cluster] = {}
        """Cluster of each shard by its name, the first shard first."""

    def __enter__(self) -> Self:
        try:
            self.shards = {f"shard{i + 1}": self._cluster() for i in range(self._count)}
            for node in self.nodes:
                node.start()
            for cluster in self._clusters:
                self._start(cluster)
            with self.first.follow_leader() as first:
                shards.found(first)
            for cluster in self._clusters[1:]:
                self._join(cluster)
            for i, name in enumerate(self.shards):
                self.move(
                    f"{i * SLOTS // self._count}-{(i + 1) * SLOTS // self._count - 1}", name, wait=False
                )
            self.wait_until_settled()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill all nodes and delete their directories."""
        for cluster in self._clusters:
            cluster.close()

    @property
    def first(self) -> Cluster:
        """The first shard, which holds the map."""
        return self._clusters[0]

    @property
    def nodes(self) -> list[Node]:
        return [node for cluster in self.shards.values() for node in cluster.nodes]

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of each node of each shard."""
        return [(node.host, node.port) for node in self.nodes]

    @property
    def url(self) -> str:
        """URL of the first node, for `redis.RedisCluster.from_url`."""
        return self.nodes[0].url

    def proxy(self) -> Proxy:
        """Return the proxy for all shards. The first call starts it, and may raise RuntimeError."""
        return self.first.proxy()

    def status(self) -> shard_status.ShardingStatus:
        """Return the status that the leader of the first shard has."""
        with self.first.follow_leader() as first:
            status = shards.current_status(first)
        assert status is not None
        return status

    def spare(self) -> Cluster:
        """Start an empty cluster that can become a shard, and return it. `close` kills it too."""
        return self._start(self._cluster())

    def add_shard(self) -> str:
        """Start and add a shard without slots, and return its name."""
        cluster = self.spare()
        name = self._join(cluster)
        self.shards[name] = cluster
        return name

    def move(self, slots: str, to: str, *, wait: bool = True) -> None:
        """Move slots, such as `0-99,200`, to the shard with this name. Raises ErrorReply."""
        with self.first.follow_leader() as first:
            first.call("SHARDS", "MOVE", to, slots)
        if wait:
            self.wait_until_settled()

    def wait_until_settled(self, timeout: float = TIMEOUT) -> None:
        """Wait until no slots move, and each running node has the newest map and knows all leaders."""

        def is_settled() -> bool:
            status = self.status()
            nodes = (node for name, each in self.shards.items() if status.named(name) for node in each.nodes)
            return status.is_settled and all(_knows(node, status) for node in nodes if node.process())

        wait_for(is_settled, "all slot moves have finished, and all nodes know it", timeout)

    def _cluster(self) -> Cluster:
        given = self._settings
        settings = {
            **given,
            "server": {**given.get("server", {}), "on_follower_write": "redirect"},
            "cluster": {
                **({} if "secret_file" in given.get("cluster", {}) else {"secret": self._secret}),
                "sharded": True,
                **given.get("cluster", {}),
                "enabled": True,
                "name": f"shard{len(self._clusters) + 1}",
            },
        }
        cluster = Cluster(self._size, parent=self._parent, settings=settings, environment=self._environment)
        self._clusters.append(cluster)
        return cluster

    def _start(self, cluster: Cluster) -> Cluster:
        cluster.__enter__()
        return cluster

    def _join(self, cluster: Cluster) -> str:
        with self.first.follow_leader() as first, cluster.follow_leader() as new:
            shards.wait_for_proxies_to_join(shards.join(first, new), new.name, first.access)
        return new.name


def _knows(node: Node, newest: shard_status.ShardingStatus) -> bool:
    try:
        with node.connect() as client:
            status = shard_status.status_of(client)
    except OSError, ErrorReply:
        return False
    return status is not None and status.version >= newest.version and all(each.up for each in status.shards)
