"""Runs all health checks on the replies of a cluster's nodes, and orders the findings.

A check that is listed in `CHECKS` appears in the doctor, `ironkv status`, the console and the alerts.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ironkv.admin.diagnosis import (
    cluster_checks,
    connection_checks,
    cpu_checks,
    credential_checks,
    host_checks,
    node_checks,
    proxy_checks,
    setting_checks,
    version_checks,
)
from ironkv.admin.diagnosis.findings import CPU, Finding, Level, fine, trouble
from ironkv.admin.diagnosis.health_checks import AllShards, HealthChecks
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.hooks.registry import provided

log = logging.getLogger(__name__)


CHECKS: Final[list[HealthChecks]] = [
    HealthChecks(
        of_all_members=[cluster_checks.judge, credential_checks.judge_unreachable],
        of_answering_nodes=[
            node_checks.judge,
            setting_checks.judge,
            credential_checks.judge,
            connection_checks.judge,
            host_checks.judge,
        ],
        of_loaded_nodes=[cpu_checks.judge, node_checks.judge_flushes],
        across_shards=[setting_checks.judge_shards, connection_checks.judge_shards],
        of_whole_cluster=[proxy_checks.judge, cpu_checks.judge_proxies, version_checks.judge],
    ),
    *provided(lambda module: module.checks),
]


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
    """Run all checks, and return their findings, including those that report a passed check.

    Errors about certificates and secrets come first. They keep the nodes from connecting, so the errors about
    the leader and the links are usually only their consequences.
    """
    found: list[Finding] = []
    for name, nodes in cluster.by_shard.items():
        if not nodes:  # a check across the shards reports what other shards know of this one
            continue
        own = [*_of_shard(nodes)]
        found += _in_brief(name, nodes, own) if name else own
    if cluster.shards is not None:
        for each in CHECKS:
            found += _run(each.across_shards, cluster.shards)
    loaded = [node for nodes in cluster.by_shard.values() for node in nodes if node.is_loaded]
    for each in CHECKS:
        found += _run(each.of_whole_cluster, loaded)
    return sorted(found, key=lambda each: not _is_root_cause(each))


def _is_root_cause(finding: Finding) -> bool:
    return finding.level is Level.TROUBLE and finding.subject in ("certificates", "secrets")


def judge_alone(node: NodeStatus) -> list[Finding]:
    """Judge a node that knows nothing of the others yet, because it is loading."""
    return [*_run([node_checks.judge], [node])]


def notes_of(leader: NodeStatus) -> list[str]:
    """Return the lines about work in progress in the shard of this leader."""
    return [line for each in CHECKS for note in each.notes if (line := note(leader.info))]


def _of_shard(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    for each in CHECKS:
        yield from _run(each.of_all_members, nodes)
        yield from _run(each.of_answering_nodes, [node for node in nodes if not node.why])
        yield from _run(each.of_loaded_nodes, [node for node in nodes if node.is_loaded])


def _in_brief(shard: str, nodes: Sequence[NodeStatus], found: Sequence[Finding]) -> list[Finding]:
    """Label a shard's findings with the shard's name, and drop those that only report a passed check.

    The finding that shows the CPU use is always kept. If the shard has no problem, one summary line takes the
    place of the dropped findings.
    """
    brief = [
        each._replace(shard=shard) for each in found if each.level is not Level.FINE or each.subject == CPU
    ]
    leader = leader_of(nodes)
    if leader is not None and not any(each.is_problem for each in found):
        brief.insert(0, fine(shard, f"{leader.id} is the leader, and the {len(nodes)} nodes pass all checks"))
    return brief


def _run[T](checks: Iterable[Callable[[T], Iterable[Finding]]], facts: T) -> Iterator[Finding]:
    """Run checks. One that fails must neither hide the findings of the others, nor count as passed."""
    for check in checks:
        try:
            yield from check(facts)
        except Exception as error:
            name = check.__module__.removeprefix("ironkv.")
            log.exception("%s failed", name)
            yield trouble("checks", f"{name} failed with {error!r}. Please report this as a bug")
