"""Judgment: runs all checks on the facts about a cluster. A check that is listed here appears everywhere."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, TypeAlias, TypeVar

from ironkv.admin.diagnosis import (
    archive_checks,
    change_feed_checks,
    cluster_checks,
    credential_checks,
    host_checks,
    migration_checks,
    node_checks,
    proxy_checks,
    setting_checks,
    shard_checks,
)
from ironkv.admin.diagnosis.findings import Finding, Level, fine, trouble
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.admin.diagnosis.shard_checks import AllShards
from ironkv.modules.search import checks as search_checks

log = logging.getLogger(__name__)

T = TypeVar("T")
NodesCheck: TypeAlias = Callable[[Sequence[NodeStatus]], Iterable[Finding]]

OF_ALL_MEMBERS: Final[tuple[NodesCheck, ...]] = (cluster_checks.judge,)
"""Checks of one shard that get all its members, including those that are down."""
OF_ANSWERING_NODES: Final[tuple[NodesCheck, ...]] = (
    node_checks.judge,
    setting_checks.judge,
    credential_checks.judge,
    host_checks.judge,
)
"""Checks of one shard that get its nodes that have answered, including those that are loading."""
OF_LOADED_NODES: Final[tuple[NodesCheck, ...]] = (
    archive_checks.judge,
    migration_checks.judge,
    search_checks.judge,
    change_feed_checks.judge,
)
"""Checks of one shard that get its nodes that have answered and have loaded their state."""
ACROSS_SHARDS: Final[tuple[Callable[[AllShards], Iterable[Finding]], ...]] = (
    shard_checks.judge,
    setting_checks.judge_shards,
)
WHOLE_CLUSTER: Final[tuple[NodesCheck, ...]] = (proxy_checks.judge, archive_checks.advise)
"""Checks that run once, and get the loaded nodes of all shards."""


class ClusterFacts(NamedTuple):
    """Result of one query of all nodes. A cluster without shards counts as one shard without a name."""

    nodes: Sequence[NodeStatus]
    """Members of the shard to which the queried node belongs."""
    shards: AllShards | None = None

    @property
    def by_shard(self) -> Mapping[str, Sequence[NodeStatus]]:
        """Nodes by the name of their shard, which may have been removed from the map."""
        if self.shards is None:
            return {"": self.nodes}
        return self.shards.nodes


def judge(cluster: ClusterFacts) -> list[Finding]:
    """Run all checks, and return their findings, including those of the level FINE."""
    found: list[Finding] = []
    for name, nodes in cluster.by_shard.items():
        if not nodes:  # `shard_checks` reports what other shards know of this one
            continue
        own = [*_of_shard(nodes)]
        found += _in_brief(name, nodes, own) if name else own
    if cluster.shards is not None:
        found += _run(ACROSS_SHARDS, cluster.shards)
    loaded = [node for nodes in cluster.by_shard.values() for node in nodes if node.is_loaded]
    found += _run(WHOLE_CLUSTER, loaded)
    return found


def judge_alone(node: NodeStatus) -> list[Finding]:
    """Judge a node that knows nothing of the others yet, because it is loading."""
    return [*_run([node_checks.judge], [node])]


def _of_shard(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    yield from _run(OF_ALL_MEMBERS, nodes)
    yield from _run(OF_ANSWERING_NODES, [node for node in nodes if not node.why])
    yield from _run(OF_LOADED_NODES, [node for node in nodes if node.is_loaded])


def _in_brief(shard: str, nodes: Sequence[NodeStatus], found: Sequence[Finding]) -> list[Finding]:
    """Return the findings of a shard with its name. One line stands for all checks that it has passed."""
    brief = [each._replace(shard=shard) for each in found if each.level is not Level.FINE]
    leader = leader_of(nodes)
    if leader is not None and not any(each.is_problem for each in found):
        brief.insert(0, fine(shard, f"{leader.id} leads, and its {len(nodes)} nodes pass all checks"))
    return brief


def _run(checks: Iterable[Callable[[T], Iterable[Finding]]], facts: T) -> Iterator[Finding]:
    """Run checks. One that fails must neither hide the findings of the others, nor count as passed."""
    for check in checks:
        try:
            yield from check(facts)
        except Exception as error:
            name = check.__module__.rpartition(".")[2]
            log.exception("%s failed", name)
            yield trouble("checks", f"{name} failed with {error!r}. Please report this as a bug")
