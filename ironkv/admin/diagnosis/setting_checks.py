"""Health checks that warn about settings that differ between nodes or between shards.

The settings of the cluster can differ only after an upgrade, by an override, or by a default that depends on
the machine.

Every parameter of CONFIG GET is compared, except for those that this file exempts. So a newly added setting
is compared by default. If it may legitimately differ, add it to `OF_ONE_NODE` or `OF_ONE_SHARD`.
"""

from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import cache
from typing import TYPE_CHECKING, Final

from ironkv.admin.diagnosis.findings import Finding, advice, warning
from ironkv.admin.diagnosis.node_status import NodeStatus, by_value
from ironkv.config.parameters import ALIASES, PARAMETERS
from ironkv.system.units import size

if TYPE_CHECKING:
    from ironkv.admin.diagnosis.health_checks import AllShards

OF_ONE_NODE: Final = (
    # Addresses, files and the role of the node.
    "bind", "port", "tls-port", "unixsocket*", "dir", "*file", "node.*", "http.*", "raft.priority",
    "cluster.name", "cluster.port", "cluster.join", "cluster.standby", "*announce*",
    # Tuning and records that no client notices.
    "disk.*", "journal.*", "snapshot.*", "audit.*", "log*", "slowlog-*", "commandlog-*", "acllog-*",
    "latency-*", "raft.heartbeat_ms",
    # These have checks of their own, or follow from another setting. Secrets must not be shown.
    "raft.election_timeout_ms", "cluster.secret", "cluster.allow_insecure", "requirepass", "cluster-enabled",
    "cluster-node-timeout", "cluster-port", "databases", "cluster.hold_feature_level",
)  # fmt: skip
"""Patterns of the parameters that are not compared."""
OF_ONE_SHARD: Final = ("maxmemory", "cluster.*", "server.on_follower_write")
"""Patterns of further parameters that are not compared between shards."""

SAME_MEMORY: Final = 1.02
"""Ratio up to which two values of `maxmemory` count as equal."""

USUAL_RESULT: Final = "Clients see different behaviour, depending on the node, or after a failover"
RESULTS: Final = {
    "cluster.compare_every_s": "The nodes cannot compare their data with each other",
    "maxmemory": "The leader's value applies, so a new leader may reject writes",
    "maxmemory-policy": "The leader's value applies, so a failover changes the policy",
}
"""What follows from a difference, if that is not `USUAL_RESULT`."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    for name, shown in _differences({node.id: node for node in nodes}, OF_ONE_NODE):
        result = RESULTS.get(name, USUAL_RESULT)
        yield warning("settings", f"{name} differs: {shown}. {result}. {_remedy(name, nodes)}")
    for node in nodes:
        if keys := node.info.get("settings_from_override"):
            yield advice(
                "settings",
                f"{node.id} overrides the cluster's value of {', '.join(keys.split())}. To end that, "
                "restart it without --override or node.override",
            )
        if keys := node.info.get("settings_not_adopted"):
            # With an empty directory, the node would accept that password until it has caught up.
            report = warning if "server.requirepass" in keys.split() else advice
            yield report(
                "settings",
                f"{node.id} follows the cluster, although its files have another {', '.join(keys.split())}. "
                "Give all nodes the same files, and restart those that still run with old ones. An edit "
                "takes effect once most nodes have restarted with it",
            )


def _remedy(name: str, nodes: Sequence[NodeStatus]) -> str:
    parameter = PARAMETERS.get(name)
    if parameter is None or not parameter.belongs_to_cluster:
        return "Set the same value on all nodes"
    if any(parameter.key in node.info.get("settings_from_override", "").split() for node in nodes):
        return "Remove the override"
    return f"Give the cluster one value with `ironkv config set {name} VALUE`"


def judge_shards(cluster: AllShards) -> Iterator[Finding]:
    """Compare the leaders of the shards. `judge` compares each of them with its followers."""
    for name, shown in _differences(cluster.leaders, OF_ONE_NODE + OF_ONE_SHARD):
        yield warning(
            "settings",
            f"{name} differs between the shards: {shown}. Clients see different behaviour, depending on the "
            f"shard of a key. {_remedy(name, ())}",
        )


def _differences(nodes: Mapping[str, NodeStatus], skipped: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield each parameter that differs, with its values. A node of an older version may lack some."""
    for name in sorted({name for node in nodes.values() for name in node.config}):
        values = {label: node.config[name] for label, node in nodes.items() if name in node.config}
        if _differ(name, {*values.values()}) and _is_compared(name, skipped):
            yield name, by_value({label: _shown(name, value) for label, value in values.items()})


def _differ(name: str, values: set[str]) -> bool:
    if name == "maxmemory":  # its default follows from the total memory, which varies among equal machines
        sizes = [*map(int, values)]
        return max(sizes) > SAME_MEMORY * min(sizes)
    return len(values) > 1


@cache
def _is_compared(name: str, skipped: tuple[str, ...]) -> bool:
    return name not in ALIASES and not any(fnmatchcase(name, pattern) for pattern in skipped)


def _shown(name: str, value: str) -> str:
    if name == "maxmemory":
        return "none" if value == "0" else size(int(value))
    return value or '""'
