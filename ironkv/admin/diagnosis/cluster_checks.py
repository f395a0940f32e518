"""Health checks that compare the members of a cluster or shard: liveness, leader, links, versions, clocks.

The checks get up to three lists: `nodes` has all members, `there` those that have answered the query, and
`up` those that have answered and have finished loading their data.
"""

import shlex
import statistics
from collections.abc import Iterator, Sequence
from typing import Final

from ironkv.admin.diagnosis.cpu_checks import cause_of_delays
from ironkv.admin.diagnosis.credential_checks import certificate_rejection
from ironkv.admin.diagnosis.findings import SINCE, Finding, advice, fine, trouble, warning
from ironkv.admin.diagnosis.node_status import RECENTLY, NodeStatus, by_value, fields, leader_of
from ironkv.admin.diagnosis.proxy_checks import proxies_of
from ironkv.system.clock import FAR_AHEAD_MS, seconds_to_lose
from ironkv.system.failures import DEAD_LINK, HANDSHAKES
from ironkv.system.tls import is_loopback

CLOCKS_S: Final = 1.0
"""Maximum difference between clocks in seconds. Synchronized clocks differ by milliseconds."""
SILENT_MS: Final = 1_500
"""Milliseconds without a message to the leader after which a connected follower counts as hung."""
ELECTIONS_MAX: Final = 4
"""Recent elections without a transfer that a start of the cluster and a few failures can explain."""
CHANGES_MAX: Final = 7
"""Recent changes of the leader, transfers included, that a rolling restart can explain."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    there = [node for node in nodes if not node.why]
    up = [node for node in there if not node.loading]
    yield from _reach(nodes, up)
    yield from _cluster_ids(up)
    yield from _leader(nodes, up)
    if len(nodes) > 1:  # a single node is elected at each start, and `node_checks` counts these
        yield from _elections(up)
    yield from _links(up)
    yield from _rollbacks(up)
    yield from _versions(there)
    if len(nodes) > 1:  # a single node cannot be replaced as leader
        yield from _leases(there)
    yield from _clocks(there)
    yield from _cluster_time(up)
    yield from _doors(there)


def _reach(nodes: Sequence[NodeStatus], up: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Name the nodes that do not answer, what follows from that, and how to bring them back."""
    views = {
        node.id: [member for other in up for member in other.members if member["id"] == node.id]
        for node in nodes
        if node.why
    }
    connected = {name for name, seen in views.items() if any(view["online"] for view in seen)}
    # The connections of a frozen process stay open. Only the leader notices that nothing arrives on them.
    silent = {
        name for name, seen in views.items() if any((view.get("lag_ms") or 0) > SILENT_MS for view in seen)
    }
    learners = {
        each["id"] for node in up for each in node.members if each.get("vote") in ("learner", "standby")
    }
    voters = {node.id for node in nodes} - learners
    working = voters & {*(connected - silent), *(node.id for node in up)}
    # A node that has started empty lacks writes. Advice to empty another node must not rely on it.
    emptied = voters & {node.id for node in up if node.is_recovering}
    intact = [node for node in up if not node.is_recovering]
    has_majority = 2 * len(working - emptied) > len(voters)
    # A node that is loading may complete the majority in a moment.
    is_outage = bool(up) and 2 * len(working | {node.id for node in nodes if node.loading}) <= len(voters)
    if is_outage:  # this comes first, because the other errors only follow from it
        missing = sorted(voters - working - {node.id for node in nodes if node.loading})
        yield trouble("majority", _most_are_down(intact or up, missing, len(voters)))
    for node in nodes:
        if not node.why:
            continue
        # While a voter is down, the replies of a recovering one do not count (`raft.voters`).
        result = _result(len(voters), len(working - emptied if has_majority else working))
        if node.id in learners:
            result = "It is not a voter, so writes do not depend on it"
        if node.id in connected & silent:
            text = (
                f"{node.id} is connected, but responds neither to the leader nor to this check. {result}. "
                "Unless the node is loading its data, it hangs: check its machine, and kill and restart the "
                "node if it does not recover"
            )
            yield trouble("nodes", text).about(node.id)
        elif node.id in connected:
            yield trouble("nodes", _why_no_answer(node)).about(node.id)
        elif not views[node.id]:
            yield trouble("nodes", f"{node.id} does not answer: {node.why}. {result}").about(node.id)
        else:
            since = max(view.get("offline_since") or 0 for view in views[node.id]) or None
            when = f" since {SINCE}" if since else ""
            start = _how_to_start(node, up)
            if not is_outage:
                start = f"{result}. {start}. {_if_corrupt(up, has_majority=has_majority)}"
            yield trouble("nodes", f"{node.id} is down{when}. {start}", since).about(node.id)
    # All nodes of a new cluster are recovering until its first leader has reached them.
    lacks_data = bool(intact and emptied) and 2 * len(voters - emptied) <= len(voters)
    # Each of two voters has every committed entry, so the intact one is about to be elected (`raft.voters`).
    heals_itself = len(voters) == 2 and len(emptied) == 1
    if lacks_data and not heals_itself and not is_outage and leader_of(up) is None:
        yield trouble(
            "majority",
            f"no leader can be elected, because too many nodes have started without their data: "
            f"{', '.join(sorted(emptied))}. "
            "If a data directory was only moved or is not mounted, stop that node and put the directory back. If "
            f"the data is lost for good, {_how_to_recover(intact)}",
        )
    if len(nodes) == 1:
        yield advice(
            "nodes", "this is the only node: there is no failover, and its disk has the only copy of the data"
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
        "If one more node fails, writes stop" if spare == 0 else f"Writes stop if {spare + 1} more nodes fail"
    )


def _why_no_answer(node: NodeStatus) -> str:
    """Describe a node that does not answer this check, although the other nodes are connected to it."""
    why = node.why.rstrip(".")
    if node.rejects_login:
        return (
            f"{node.id} is running, but rejects the login that other nodes accept: {why}. If a node "
            "overrides requirepass, restart it without the override. Otherwise give all nodes the same "
            "server.requirepass"
        )
    return (
        f"{node.id} is running, but does not answer: {why}. Check whether the node hangs, has reached "
        "maxclients, is paused by CLIENT PAUSE, or is behind a firewall"
    )


def _start_command(up: Sequence[NodeStatus]) -> str:
    """Return the setting `node.start_command` of any running node, because all nodes are started alike."""
    return next((command for node in up if (command := node.config.get("node.start_command"))), "")


def _kubectl(up: Sequence[NodeStatus]) -> str:
    """Return `kubectl` with its options if the nodes are pods, or else an empty string.

    The Helm chart sets `node.start_command` to `kubectl -n NAMESPACE delete pod {id}`.
    """
    program, is_pod, _ = _start_command(up).partition(" delete pod ")
    return program if is_pod else ""


def _how_to_start(node: NodeStatus, up: Sequence[NodeStatus]) -> str:
    """Return the advice for starting a node that is down."""
    if kubectl := _kubectl(up):
        return (
            f"Kubernetes restarts it. If it stays down, `{kubectl} describe pod {node.id}` and "
            f"`{kubectl} logs {node.id}` show why"
        )
    if command := _start_command(up):
        return f"Start it with `{command.replace('{id}', node.id)}`"
    return f"Start ironkv-server on {node.host}"


def _if_corrupt(up: Sequence[NodeStatus], *, has_majority: bool) -> str:
    """Return the advice for a corrupt data directory. The running nodes do not know why a node has stopped.

    Emptying that directory is recommended only while a majority is intact, because otherwise it may hold the
    only copy of some writes.
    """
    remedy = "keep its data directory, and start the other nodes first"
    if _kubectl(up):
        remedy = "keep its volume, and repair the other pods first"
        if has_majority:
            remedy = "replace its volume (docs/kubernetes.md#replace-a-lost-volume)"
    elif has_majority:
        remedy = "move its data directory away and start it again: it copies the data from the other nodes"
    return f"If it exits with status 70 because its journal or snapshot is corrupt, {remedy}"


def _most_are_down(up: Sequence[NodeStatus], missing: Sequence[str], voters: int) -> str:
    """Say which voters to start. `ironkv recover` can lose writes, so a guide must explain it first."""
    if any(node.waits_for_operator for node in up):
        return (
            "a majority of the nodes does not answer at the addresses that the cluster has recorded. If the "
            "nodes have new addresses, run `ironkv relocate SETTINGS_FILE` for each, which loses no data. Otherwise start them, or "
            "see docs/repair.md#when-a-majority-is-lost-for-good"
        )
    start = f"Start {', '.join(missing)} with the existing data"
    if kubectl := _kubectl(up):
        start = f"Keep the volumes, and repair what `{kubectl} describe pod {' '.join(missing)}` reports"
    working = voters - len(missing)
    if not working:  # a standby exists for the loss of all voters
        return (
            f"no voter is up, and {_most_current(up).id} has no vote, so it cannot become the leader. {start}. "
            f"If the voters are lost for good, {_how_to_recover(up)}"
        )
    sharded = "shard_name" in up[0].info
    guide = "ironkv/modules/shards/README.md#repair-a-shard" if sharded else "docs/repair.md"
    return (
        f"writes have stopped, because only {working} of {voters} nodes {'is' if working == 1 else 'are'} up. "
        f"{start}. If that fails, see {guide}"
    )


def _most_current(up: Sequence[NodeStatus]) -> NodeStatus:
    return max(up, key=lambda node: (node.number("raft_term"), node.number("raft_last_index")))


def _how_to_recover(up: Sequence[NodeStatus]) -> str:
    """Return what to do without a majority. No node can be added then, so only a new cluster helps."""
    best = _most_current(up)
    if "shard_name" in best.info:
        return "see ironkv/modules/shards/README.md#repair-a-shard"
    if len(up) > 1:  # INFO lacks the term of the last entry, and the longest log may not be the newest
        return (
            "make a new cluster with `ironkv recover` from the node that has the newest log: "
            "docs/repair.md#when-a-majority-is-lost-for-good"
        )
    if best.is_recovering:
        return f"restore a backup, because {best.id} has started without its data"
    directory = shlex.quote(best.info.get("host_data_dir", "DIR"))
    return (
        f"stop {best.id}, run `ironkv recover {directory} --into {directory}-new --cluster NEW_NAME`, and start it "
        "with the flags that the command prints. Writes that had reached only the lost nodes are lost "
        "(docs/repair.md#when-a-majority-is-lost-for-good)"
    )


def _cluster_ids(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Find nodes with lost disks that have begun a second cluster of the same name."""
    ids = {node.id: known for node in there if (known := node.info.get("raft_cluster_id", "0")) != "0"}
    if len({*ids.values()}) > 1:
        yield trouble(
            "cluster",
            f"the nodes form separate clusters with the same name, whose ids are {by_value(ids)}. Clients see "
            "different data, depending on the node. Keep the cluster that has your data: docs/members.md, `Two clusters of one name`",
        )


def _leader(nodes: Sequence[NodeStatus], up: Sequence[NodeStatus]) -> Iterator[Finding]:
    leader = leader_of(up)
    if leader is None and (name := _leader_without_answer(nodes, up)):
        yield fine("leader", f"{name}, according to the other nodes")
    elif leader is None:
        why = "Check that a majority of the nodes is up, and that these nodes can reach each other"
        if any(node.waits_for_operator for node in nodes):
            why = "Some nodes have new addresses, and are waiting for an operator to confirm the change"
        elif any(node.loading for node in nodes):
            why = "Nodes are still loading"
        elif rejected := [node.id for node in up if certificate_rejection(node)]:
            why = f"The nodes cannot connect, because the certificates of {', '.join(rejected)} are rejected"
        if full := [node.id for node in up if node.journal_waits]:
            why = f"Nodes must write their votes to disk, but the disk is full on {', '.join(full)}"
        waiting = sum(node.number("ironkv_clients_waiting_for_leader") for node in up)
        waiting += sum(proxy.waiting_clients for proxy in proxies_of(up) if proxy.state != "silent")
        effect = "nothing can be written"
        if waiting:
            effect += " (1 client is waiting)" if waiting == 1 else f" ({waiting:,} clients are waiting)"
        yield trouble("leader", f"there is no leader, so {effect}. {why}")
    elif astray := [node.id for node in up if node.info.get("raft_leader") != leader.id]:
        yield trouble(
            "leader",
            f"{leader.id} is the leader, but is not followed by {', '.join(astray)}. If this persists, check "
            "the network between the nodes",
        )
    else:
        yield fine("leader", f"{leader.id}, in term {leader.number('raft_term')}")


def _leader_without_answer(nodes: Sequence[NodeStatus], up: Sequence[NodeStatus]) -> str | None:
    """Return the id of a leader that did not answer, but that all answering nodes follow; else None.

    This happens when the leader has reached maxclients, for example. It still commits writes, so the cluster
    must not be reported as leaderless. Another check (`_reach`) reports that the node did not answer.
    """
    for node in nodes:
        is_followed = all(
            other.info.get("raft_leader") == node.id
            and any(member["id"] == node.id and member["online"] for member in other.members)
            for other in up
        )
        if node.why and up and is_followed:
            return node.id
    return None


def _elections(up: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Warn if the leader has changed too often recently.

    The check combines the reports of all nodes, because a node does not know of the changes during its own
    downtime.

    The findings are only warnings, because they are about the past. An error would make `ironkv status` fail,
    and so hold up a rolling restart of healthy nodes. `_leader` reports a cluster that has no leader now.
    """
    seen = [pair for node in up for pair in fields(node.info.get("recent_leader_terms", "")).items()]
    terms = {term for term, _ in seen}
    elections = terms - {term for term, cause in seen if cause == "transfer"}
    if len(elections) > ELECTIONS_MAX:
        advice = cause_of_delays(up) or (
            "The logs of the former leaders show why. Look for crashes, disk stalls and slow commands. On a slow "
            "network, raise raft.election_timeout_ms"
        )
        yield warning(
            "elections",
            f"the cluster has lost its leader {len(elections)} times {RECENTLY}, and writes paused each time. {advice}",
        )
    elif len(terms) > CHANGES_MAX:
        yield warning(
            "elections",
            f"the leader has changed {len(terms)} times {RECENTLY}, and writes paused each time. "
            f"{len(terms) - len(elections)} of these changes were handovers, in which a running leader "
            "passed on its role: find out what restarts or stalls the nodes, or who sends RAFT TRANSFER",
        )


def _links(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report broken connections between running nodes.

    This relies on what the nodes report, because a firewall may hide their cluster ports from this machine.
    """
    here = {node.id: node for node in there}
    cut = [(node.id, str(each["id"])) for node in there for each in node.members if not each["online"]]
    among = [(one, other) for one, other in cut if other in here]
    rejected = {node.id for node in there if node.info.get("host_tls_rejection_is_certain") == "1"}
    for one, other in among:
        if one in rejected or other in rejected:  # `credential_checks` reports the cause and the remedy
            continue
        reasons = ""
        if failure := here[one].failures.get(other):
            reasons += f"{one} {failure.text}. "
        if failure := here[other].failures.get(HANDSHAKES):
            reasons += f"At {other}, {failure.text}. "
        yield trouble(
            "links", f"{one} has no connection to {other}, although both are running. {reasons}Check that "
            f"{one} can reach the cluster port of {other}, and that cluster.name, the cluster secret and the "
            "certificates match",
        )  # fmt: skip
    dead = [each for node in there for target, each in node.failures.items() if target.startswith(DEAD_LINK)]
    for failure in dead:
        yield trouble("links", f"{failure.text}. This last happened {failure.age_s:.0f} s ago")
    if len(there) > 1 and not (among or dead):
        yield fine("links", "the nodes reach each other")


def _rollbacks(up: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report outdated data directories. Both the node itself and its leader may know of one."""
    names = {name for node in up for name in node.info.get("recent_rollbacks", "").split(",") if name}
    for name in sorted(names):
        yield warning(
            "data directory",
            f"{name} was found {RECENTLY} to have lost log entries that it had acknowledged. It was started "
            "from an older copy of its data directory, or its disk ignores fsync. The node does not vote until "
            "it has recovered from the leader. If it stays behind, restart it with an empty data directory: "
            "docs/repair.md#a-node-whose-disk-is-lost-or-damaged",
        ).about(name)


def _versions(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    versions = {node.id: node.info.get("ironkv_version", "unknown") for node in there}
    if len({*versions.values()}) > 1:
        yield warning(
            "versions",
            f"the versions differ: {by_value(versions)}. This is normal during an upgrade. Otherwise install the "
            "same version on all nodes",
        )
    elif there:
        yield fine("versions", f"{next(iter(versions.values()))} on all nodes")
    # A node reports the lowest level until it has loaded its state, or has got the state from the leader.
    intact = [node for node in there if node.is_loaded and not node.is_recovering]
    levels = {node.id: level for node in intact if (level := node.info.get("raft_feature_level"))}
    if len({*levels.values()}) > 1:
        yield warning(
            "versions",
            f"the feature level differs: {by_value(levels)}. A node with a lower level has not applied the newest "
            "Raft log entries yet. If this persists, read the log file of that node",
        )
    if pinning := [node.id for node in intact if node.info.get("raft_holds_feature_level") == "1"]:
        yield advice(
            "versions",
            f"the feature level is held on {', '.join(pinning)}, so the upgrade can still be rolled back, but some "
            "improvements of the new version are off. To finish the upgrade, remove cluster.hold_feature_level "
            "from the settings there, and run `CONFIG SET cluster.hold_feature_level no` "
            "(docs/upgrade.md#finish-the-upgrade)",
        )


def _uses_lease(node: NodeStatus) -> bool:
    mode = node.config.get("raft.reads")
    return mode == "lease" or (mode == "auto" and node.info.get("host_clock_may_stop") != "1")


def _leases(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report settings and clocks that could make lease reads stale.

    With lease reads, a leader answers reads without asking the followers, for a short time after it has last
    heard from a majority. It assumes that no other node can start an election in that time. That assumption
    fails if another node has a shorter election timeout, or if the leader's clock stops during a VM pause.
    """
    timeouts = {
        node.id: timeout for node in there if (timeout := node.config.get("raft.election_timeout_ms"))
    }
    if len({*timeouts.values()}) > 1 and any(map(_uses_lease, there)):
        yield trouble(
            "leases", f"raft.election_timeout_ms differs: {by_value(timeouts)}. A disconnected leader with a longer timeout "
            "may serve stale reads. Stop all nodes and set the same value on each",
        )  # fmt: skip
    guests = [node for node in there if node.info.get("host_clock_may_stop") == "1"]
    for node in guests:
        if node.config.get("raft.reads") == "lease":
            yield warning(
                "leases",
                f"{node.id}: it uses a lease, but may run on a virtual machine. If a hypervisor pauses the machine, "
                'the node may serve stale reads afterwards. Set raft.reads = "auto", unless this machine is never '
                "suspended, snapshotted or migrated while it runs",
            )
    if careful := [node.id for node in guests if node.config.get("raft.reads") == "auto"]:
        yield fine(
            "leases",
            f"{', '.join(careful)}: a majority confirms the reads, so that a paused virtual machine returns no "
            "stale value",
        )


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
            "time service (chrony, systemd-timesyncd). Expiry follows the median of all clocks, so one wrong "
            "clock does not affect TTLs, but two would. The timestamps in the node's log file are wrong, and so are "
            "the times that clients on that machine compute for EXPIREAT",
        )  # fmt: skip
    if not bad:
        worst = max((abs(seconds) for seconds in off.values()), default=0.0)
        yield fine("clocks", f"within {max(1000 * worst, 1):.0f} ms of each other")


def _cluster_time(up: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Report a cluster time that is far ahead of the machines. Only the leader knows of it."""
    ahead_ms = max((node.number("raft_time_ahead_ms") for node in up), default=0)
    if ahead_ms > FAR_AHEAD_MS:
        minutes = seconds_to_lose(ahead_ms) / 60
        wait = f"{minutes:.0f} minutes" if minutes < 120 else f"{minutes / 60:,.0f} hours"
        yield trouble(
            "clocks", f"the cluster clock is {ahead_ms / 1000:,.0f} s ahead of most machines, so EXPIREAT and EXAT expire keys "
            f"early or are refused. If the machines' clocks are wrong, correct them. Otherwise wait about {wait} until the "
            "cluster clock has adjusted, or set it back with `ironkv recover --reset-time` (docs/repair.md#the-cluster-time-is-ahead)",
        )  # fmt: skip


def _doors(there: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Warn about nodes that listen beyond the loopback interface without a password or a cluster secret."""
    exposed = [node for node in there if node.config and not is_loopback(node.config.get("bind", ""))]
    for node in exposed:
        given = node.config
        # CONFIG GET cannot tell: it shows no password if the cluster has stored only the password's hash.
        if node.info.get("host_password") == "none":
            if given.get("protected-mode") == "no" and "host_password_variable" not in node.info:
                yield warning(
                    "access",
                    f"{node.id} serves any client that reaches it: there is no password, and protected-mode "
                    "is off. Set requirepass",
                )
            else:
                yield warning(
                    "access",
                    f"{node.id} has no password, so it rejects clients from other machines (protected-mode). "
                    "To serve them, set requirepass",
                )
        insecure = given.get("cluster.allow_insecure") == "yes" and given.get("tls-cluster") != "yes"
        if given.get("cluster.enabled") == "yes" and insecure:
            yield warning(
                "access",
                f"{node.id}: any host that reaches its cluster port can act as a node. Set cluster.secret_file on all "
                "nodes, then remove cluster.allow_insecure (docs/security.md)",
            )
