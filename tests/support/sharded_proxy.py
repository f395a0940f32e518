"""A real proxy in front of shards of virtual nodes."""

from typing import Any

from tests.support.sockets import End
from tests.support.virtual_cluster import VirtualNode
from tests.support.virtual_proxy import FIRST_PORT, VirtualProxy
from tests.support.virtual_shards import Shard, Shards


class RoutingProxy(VirtualProxy):
    """A proxy that knows one node at first, by default of the first shard."""

    def __init__(self, shards: Shards, seed: Shard | None = None, **options: Any) -> None:
        self.shards = shards
        super().__init__(shards.all[0], (seed or shards.all[0]).first_port, **options)

    def node_at(self, port: int) -> VirtualNode | None:
        number, position = divmod(port - FIRST_PORT, 10)
        shard = self.shards.all[number - 1]
        return shard.nodes.get(shard.names[position])

    def ends_at(self, shard: Shard) -> list[End]:
        """Return the proxy's ends of its open connections to the nodes of a shard."""
        return [end for node, end in self.ends if end.is_open and node in shard.nodes.values()]

    def hold(self, shard: Shard) -> list[End]:
        """Let nothing arrive on the present connections to a shard, until `release`."""
        ends = self.ends_at(shard)
        for end in ends:
            end.is_cut = True
        return ends

    def release(self, ends: list[End]) -> None:
        for end in ends:
            end.is_cut = False
            end.wake()
        self.shards.settle()

    def crash(self, shard: Shard, name: str) -> None:
        """Crash a node, with all that it has sent and the proxy has not read."""
        node = shard.nodes[name]
        shard.crash(name)
        for end in [end for each, end in self.ends if each is node and end.is_open]:
            end.lose_unread()
            end.is_cut = False
            end.peer.vanish()
