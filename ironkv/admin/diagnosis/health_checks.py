"""Health checks: the facts that a check gets, and how the core and the modules list their checks."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from ironkv.admin.diagnosis.findings import Finding
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of

if TYPE_CHECKING:
    from ironkv.admin.client.shard_status import ShardingStatus


@dataclass(frozen=True, slots=True)
class AllShards:
    """Facts about a sharded cluster."""

    status: ShardingStatus
    nodes: Mapping[str, Sequence[NodeStatus]]
    """Nodes by the name of their shard. The list is empty if the shard's nodes could not be queried.

    The shard of the node that was asked first is included even if the slot map does not list that shard.
    """

    @property
    def leaders(self) -> dict[str, NodeStatus]:
        """Leaders that have answered, by the name of their shard in the map."""
        found = {each.name: leader_of(self.nodes.get(each.name, ())) for each in self.status.shards}
        return {name: leader for name, leader in found.items() if leader is not None}


type NodesCheck = Callable[[Sequence[NodeStatus]], Iterable[Finding]]


class HealthChecks(NamedTuple):
    """Lists of health checks, grouped by the input that the checks take.

    A check is a function that yields findings. An optional module names one such object in `Module.checks`.
    For example, this check gets the status of all nodes that have loaded their data:

        def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
            if any(node.number("counters_full") > 0 for node in nodes):
                yield warning("counters", "a counter is full. Reset it with COUNTER.RESET")

        CHECKS = HealthChecks(of_loaded_nodes=[judge])
    """

    of_all_members: Sequence[NodesCheck] = ()
    """Checks of one shard that get all its members, including those that are down."""
    of_answering_nodes: Sequence[NodesCheck] = ()
    """Checks of one shard that get its nodes that have answered, including those that are loading."""
    of_loaded_nodes: Sequence[NodesCheck] = ()
    """Checks of one shard that get its nodes that have answered and have loaded their state."""
    across_shards: Sequence[Callable[[AllShards], Iterable[Finding]]] = ()
    of_whole_cluster: Sequence[NodesCheck] = ()
    """Checks that run once, and get the loaded nodes of all shards."""
    notes: Sequence[Callable[[Mapping[str, str]], str]] = ()
    """Functions that turn a leader's INFO fields into a progress line for `ironkv status`, or into ""."""
