"""Checks of the whole cluster: nodes, leader, links, versions, clocks and access."""

from __future__ import annotations

import statistics
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ironkv.admin.diagnosis import archive_checks, credential_checks
from ironkv.admin.diagnosis.findings import SINCE, Finding, fine, trouble, warning
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of, refused_scripts, remark
from ironkv.system.tls import is_loopback
from ironkv.system.units import size

PARAMETERS: Final = (
    "bind", "requirepass", "protected-mode", "cluster.enabled", "cluster.secret", "cluster.secret_file",
    "cluster.allow_insecure", "tls-cluster", "maxclients", "maxmemory", "maxmemory-policy",
    "raft.election_timeout_ms", "raft.reads", "node.start_command", "server.on_follower_write",
    "cluster.compare_every_s",
)  # fmt: skip
SHARED: Final = {
    "server.on_follower_write": "Clients are served differently, depending on the node and on the leader",
    "cluster.compare_every_s": "Replicas cannot compare their data",
}
"""Settings that must be the same on all nodes, and what follows from a difference."""
CLOCKS_S: Final = 1.0
"""Maximum difference between clocks in seconds. Synchronized clocks differ by milliseconds."""
NEAR: Final = 0.9
STANDBY_LAG_S: Final = 30.0


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    there = [node for node in nodes if not node.why]
    up = [node for node in there if not node.loading]
    yield from _reach(nodes, up)
    yield from _cluster_ids(up)
    yield from _leader(up, loading=len(there) > len(up))
    yield from _links(up)
    yield from _state(there)
    yield from _obstacles(up)
    yield from _standbys(up)
    yield from archive_checks.judge(up)
    yield from _versions(there)
    yield from _settings(there)
    yield from credential_checks.judge(there)
    yield from _leases(there)
    yield from _memory_limits(there)
    yield from _clocks(there)
    yield from _clients(there)
    yield from _scripts(there)
    yield from _doors(there)


def _reach(nodes: Sequence[NodeStatus], up: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Name the nodes that are down, what follows from that, and how to start them."""
    seen = {
        node.id: [member for other in up for member in other.members if member["id"] == node.id]
        for node in nodes
        if node.why
    }
    hidden = [name for name, views in seen.items() if any(view["online"] for view in views)]
    learners = {
        each["id"] for node in up for each in node.members if each.get("vote") in ("learner", "standby")
    }
    voters = {node.id for node in nodes} - learners
    result = _result(len(voters), len(voters & {*hidden, *(node.id for node in up)}))
    for node in nodes:
        if node.id in hidden:
            yield warning("nodes", f"{node.id} runs, but does not answer: {node.why}")
        elif node.why and not seen[node.id]:
            yield trouble("nodes", f"{node.id} does not answer: {node.why}. {result}")
        elif node.why:
            since = max(view.get("offline_since") or 0 for view in seen[node.id]) or None
            when = f" since {SINCE}" if since else ""
            follows = "It has no vote, so writes do not need it" if node.id in learners else result
            yield trouble("nodes", f"{node.id} is down{when}. {follows}. {_how_to_start(node, up)}", since)
    if len(nodes) == 1:
        yield warning(
            "nodes", "this is the only node: if it fails, nothing is served, and its disk has the only copy"
        )
    elif len(voters) % 2 == 0:
        yield warning(
            "nodes",
            f"{len(voters)} nodes tolerate no more failures than {len(voters) - 1} nodes: use an odd number",
        )
    elif len(up) == len(nodes):
        yield fine("nodes", f"all {len(nodes)} nodes answer")


def _result(count: int, up: int) -> str:
    """Return what follows if only `up` of `count` nodes are up."""
    spare = up - (count // 2 + 1)
    if spare < 0:
        return f"Nothing can be written: only {up} of {count} nodes {'is' if up == 1 else 'are'} up"
    return (
        "If one more fails, writes stop" if spare == 0 else f"Writes continue until {spare + 1} more are down"
    )


def _how_to_start(node: NodeStatus, up: Sequence[NodeStatus]) -> str:
    """Return how to start a node. The others know the command, because all are started in the same way."""
    commands = [command for other in up if (command := other.config.get("node.start_command"))]
    if not commands:
        return f"Start ironkv-server on {node.host}"
    return f"Start it with: {commands[0].replace('{id}', node.id)}"


def _cluster_ids(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Find nodes with lost disks that have begun a second cluster of the same name."""
    ids = {node.id: known for node in there if (known := node.info.get("raft_cluster_id", "0")) != "0"}
    if len({*ids.values()}) > 1:
        yield trouble(
            "cluster",
            f"the nodes form several clusters of the same name: {by_value(ids)}. Clients see different data. Keep the "
            "cluster that has yours: docs/guides/members.md, `Two clusters of one name`",
        )


def _leader(there: Sequence[NodeStatus], *, loading: bool) -> Iterator[Finding]:
    leader = leader_of(there)
    others = {node.info.get("raft_leader") for node in there} - {leader.id if leader else None}
    if leader is None:
        why = "Nodes are still loading" if loading else "Are enough nodes up, and do they reach each other?"
        yield trouble("leader", f"no node leads, so nothing can be written. {why}")
    elif others:
        yield warning(
            "leader",
            f"{leader.id} leads, but not all nodes follow it. If that persists, check the links between the nodes",
        )
    else:
        yield fine("leader", f"{leader.id}, in term {leader.number('raft_term')}")


def _links(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Check the links that the nodes report. A firewall may block the cluster ports from this machine."""
    here = {node.id for node in there}
    cut = [(node.id, str(each["id"])) for node in there for each in node.members if not each["online"]]
    among = [(one, other) for one, other in cut if other in here]
    for one, other in among:
        yield trouble(
            "links", f"{one} has no connection to {other}, though both run. Check that {other}'s cluster port is open "
            "for it, and that cluster.name, the secret and the certificates match",
        )  # fmt: skip
    if len(there) > 1 and not among:
        yield fine("links", "the nodes reach each other")


def _state(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in there:
        what = remark(node)
        if node.loading:
            yield warning("state", f"{node.id}: {what}")
        elif what and not what.startswith("does not reach"):
            yield trouble("state", f"{node.id}: {what}")


def _obstacles(up: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in up:
        if failed := node.info.get("ironkv_obstacles"):
            advice = "Please report the traceback in its log"
            if "MemoryError" in failed:
                advice = "Give the node more memory, or lower maxmemory"
            yield warning(
                "state", f"{node.id} runs, but some work failed in the last minute: {failed}. {advice}"
            )


def _standbys(up: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in up:
        lag_s = node.number("raft_standby_lag_ms") / 1000
        if lag_s > STANDBY_LAG_S:
            yield warning(
                "standby",
                f"{node.id} may lack the writes of the last {lag_s:,.0f} s. Check its link to the leader",
            )
        elif lag_s >= 0:
            yield fine("standby", f"{node.id} is at most {lag_s:.1f} s behind")


def _versions(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    versions = {node.id: node.info.get("ironkv_version", "unknown") for node in there}
    if len({*versions.values()}) > 1:
        yield warning(
            "versions",
            f"the versions differ: {by_value(versions)}. This is normal only during an upgrade: finish it",
        )
    elif there:
        yield fine("versions", f"{next(iter(versions.values()))} on all nodes")
    levels = {node.id: level for node in there if (level := node.info.get("raft_feature_level"))}
    if len({*levels.values()}) > 1:
        yield warning(
            "versions",
            f"the feature level differs: {by_value(levels)}. A node with a lower level lacks the newest entries of the log. If "
            "that persists, its log says why",
        )


def _settings(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Compare the settings that must be the same on all nodes."""
    for name, result in SHARED.items():
        values = {node.id: node.config[name] for node in there if name in node.config}
        if len({*values.values()}) > 1:
            yield warning(
                "settings", f"{name} differs: {by_value(values)}. {result}. Set the same value on all nodes"
            )


def _leases(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Check election timeouts and clocks: a leader's lease is safe only if no other node times out earlier."""
    timeouts = {
        node.id: timeout for node in there if (timeout := node.config.get("raft.election_timeout_ms"))
    }
    if len({*timeouts.values()}) > 1 and any(
        node.config.get("raft.reads") in ("auto", "lease") for node in there
    ):
        yield trouble(
            "leases", f"raft.election_timeout_ms differs: {by_value(timeouts)}. A disconnected leader with a longer timeout "
            "may serve stale reads. Stop all nodes and set the same value on each",
        )  # fmt: skip
    for node in there:
        source = node.info.get("host_clock_source")
        if node.info.get("host_clock_may_stop") != "1":
            continue
        if node.config.get("raft.reads") == "lease":
            yield warning(
                "leases",
                f"{node.id}: its clock ({source}) stops while the hypervisor stops the machine, and the node may "
                'serve stale reads afterwards. Set raft.reads = "auto", unless this machine is never suspended, '
                "snapshotted or migrated while it runs",
            )
        elif node.config.get("raft.reads") == "auto":
            yield fine(
                "leases",
                f"{node.id}: as leader it asks a majority for each round of reads, because a hypervisor can stop "
                f"its clock ({source})",
            )


def _memory_limits(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Compare maxmemory: the limit of the current leader decides which writes are rejected."""
    limits = {node.id: node.config["maxmemory"] for node in there if "maxmemory" in node.config}
    if len({*limits.values()}) > 1:
        shown = {node: "none" if limit == "0" else size(int(limit)) for node, limit in limits.items()}
        yield warning(
            "memory", f"maxmemory differs: {by_value(shown)}. The leader's value applies, so a new leader may reject writes. "
            "Set the same value on all nodes",
        )  # fmt: skip
    policies = {
        node.id: node.config["maxmemory-policy"] for node in there if "maxmemory-policy" in node.config
    }
    if len({*policies.values()}) > 1:
        yield warning(
            "memory",
            f"maxmemory-policy differs: {by_value(policies)}. The leader's value applies. Set the same value on all nodes",
        )


def by_value(of_nodes: Mapping[str, str]) -> str:
    """Group nodes by value: `300 on node1, node3; 2000 on node2`."""
    nodes: dict[str, list[str]] = {}
    for node, what in of_nodes.items():
        nodes.setdefault(what, []).append(node)
    return "; ".join(f"{what} on {', '.join(ids)}" for what, ids in sorted(nodes.items()))


def _clocks(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Compare each clock with the median. Differences within the round-trip time are ignored."""
    offsets = {
        node.id: node.number("host_clock_usec") - node.received_us
        for node in there
        if "host_clock_usec" in node.info
    }
    if len(offsets) < 2:
        return
    middle = statistics.median_low(offsets.values())
    doubt = {node.id: node.uncertain_us for node in there}
    off = {
        name: (offset - middle) / 1e6
        for name, offset in offsets.items()
        if abs(offset - middle) > doubt[name]
    }
    bad = {name: seconds for name, seconds in off.items() if abs(seconds) > CLOCKS_S}
    for name, seconds in bad.items():
        yield warning(
            "clocks", f"{name} is {abs(seconds):.1f} s {'ahead of' if seconds > 0 else 'behind'} the other nodes. Check its "
            "time service (chrony, systemd-timesyncd). Keys expire by the median of all clocks, so one wrong clock does not "
            "affect them, but two would. The node's log has wrong times, and so has EXPIREAT from clients on this machine",
        )  # fmt: skip
    if not bad:
        worst = max((abs(seconds) for seconds in off.values()), default=0.0)
        yield fine("clocks", f"within {max(1000 * worst, 1):.0f} ms of each other")


def _clients(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    for node in there:
        now = node.number("connected_clients")
        maximum = node.number("maxclients")
        if maximum > 0 and now > NEAR * maximum:
            yield warning(
                "clients",
                f"{node.id} has {now:,} of {maximum:,} clients and will soon reject new ones. Look for a leaking connection pool, "
                "or raise maxclients",
            )


def _scripts(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    if (count := refused_scripts(there)) > 0:
        yield warning(
            "scripts",
            f"the nodes refuse scripts that ended a node: {count}. IRONKV REFUSED-SCRIPTS shows when and how. Find the "
            "client that sends them. IRONKV ALLOW-SCRIPT allows a script again",
        )


def _doors(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Check which access other machines have."""
    exposed = [node for node in there if node.config and not is_loopback(node.config.get("bind", ""))]
    for node in exposed:
        given = node.config
        if not given.get("requirepass"):
            if given.get("protected-mode") == "no":
                yield trouble(
                    "access",
                    f"{node.id} serves any client that reaches it: there is no password, and protected-mode is off",
                )
            else:
                yield warning(
                    "access",
                    f"{node.id} has no password, so it rejects clients from other machines (protected-mode)",
                )
        insecure = given.get("cluster.allow_insecure") == "yes" and given.get("tls-cluster") != "yes"
        if given.get("cluster.enabled") == "yes" and insecure:
            yield warning(
                "access",
                f"{node.id}: any host that reaches its cluster port can act as a node. Set cluster.secret_file on all "
                "nodes, then remove cluster.allow_insecure (docs/guides/security.md)",
            )
