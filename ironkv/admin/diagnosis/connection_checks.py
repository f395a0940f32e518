"""Checks of the lookups and connections that nodes report as failed (`system.failures`).

`cluster_checks` reports the links between the members of one shard.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, warning
from ironkv.admin.diagnosis.health_checks import AllShards
from ironkv.admin.diagnosis.node_status import NodeStatus
from ironkv.system.failures import LOOKUP

ONGOING_S: Final = 6.0
"""Seconds for which a failed connection to another shard is reported. A lasting fault recurs sooner."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report failed lookups, with one finding for each node."""
    for node in nodes:
        lookups = [each.text for target, each in node.failures.items() if target.startswith(LOOKUP)]
        if lookups:
            more = f" ({len(lookups)} names fail)" if len(lookups) > 1 else ""
            yield warning(
                "dns",
                f"{node.id} {lookups[0]}{more}. Unless the name belongs to a node that is down, check the "
                "DNS servers. Without DNS, a node or a proxy cannot connect after a restart",
            ).about(node.id)


def judge_shards(shards: AllShards) -> Iterator[Finding]:
    """Report nodes that cannot connect to a running node of another shard."""
    nodes = [node for members in shards.nodes.values() for node in members]
    running = {node.id for node in nodes} - {node.id for node in nodes if not node.is_loaded}
    for shard, members in shards.nodes.items():
        for node in members:
            for target, failure in node.failures.items():
                other, at, _ = target.partition(" at ")
                if at and other in running and failure.age_s < ONGOING_S:
                    text = (
                        f"{node.id} {failure.text}. That node belongs to another shard and is running, so "
                        "check that its cluster port is reachable"
                    )
                    yield warning("links", text)._replace(node=node.id, shard=shard)
                    break
