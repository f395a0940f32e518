"""Checks of each running node: what keeps it from serving, or soon will."""

from collections.abc import Iterator, Sequence
from functools import partial
from math import ceil
from typing import Final

from ironkv.admin.diagnosis.cpu_checks import cause_of_delays
from ironkv.admin.diagnosis.findings import (
    SINCE,
    WARM_UP,
    Finding,
    Level,
    fine,
    restart_needed,
    trouble,
    warning,
)
from ironkv.admin.diagnosis.node_status import LEADER, RECENTLY, NodeStatus, fields, leader_of
from ironkv.system.progress import AWAITS_FOUNDING, progress_of
from ironkv.system.units import duration, size

RAISE_MAXMEMORY: Final = "raise maxmemory with `ironkv config set maxmemory SIZE`"
NEAR: Final = 0.9
"""Share of `maxmemory` from which the limit is near."""
MANY_CLIENTS: Final = 0.7
"""Share of `maxclients` above which a warning is due.

The proxies together admit more clients than the leader. At the limit, a failover can therefore give the place
of a connected client to a new one.
"""
JOURNAL_FULL: Final = 0.8
FULL_DISK_GUIDE: Final = "See docs/repair.md#a-full-disk"
STUCK_S: Final = 5
"""Seconds after which an entry that is still not applied means that writes have stalled."""
BEHIND_S: Final = 10
"""Seconds by which a follower may be behind the leader."""
WAITED_S: Final = 10
"""Seconds of deliberate throttling of writers or publishers, within ten minutes, that cause a warning."""
UNPACKING_S: Final = 30
"""Seconds of CPU time for unpacking collections, within ten minutes, that cause a warning."""
STANDBY_LAG_S: Final = 30.0
SLOW_COMMIT_US: Final = 250_000
COMMITS_MIN: Final = 100
"""Minimum number of commits for a meaningful percentile."""
DAMAGE_SHOWN_S: Final = 86_400
"""Seconds for which repaired damage is reported."""
STARTS_MAX: Final = 4
"""Maximum number of starts after a crash, within ten minutes, that cause no warning."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    cause = cause_of_delays(nodes)
    progress, followers, waits = (partial(each, cause=cause) for each in (_progress, _followers, _waits))
    writes, maxmemory = (partial(each, leader=leader_of(nodes)) for each in (_writes, _maxmemory))
    for node in nodes:
        if node.loading:
            checks = [_loading]
        else:
            checks = [
                _membership, _replicas, writes, maxmemory, _storage, progress, followers,
                _standby, _blocked_clients, waits, _clients, _internal_error, _starts, _warm_up, _damage,
                _unpacking,
            ]  # fmt: skip
        for check in checks:
            for finding in check(node):
                yield finding if finding.node else finding.about(node.id)


def judge_flushes(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Mention the flush that the nodes can still undo. It may have been intended, so it is no warning."""
    keepers = [node for node in nodes if node.number("ironkv_undo_flush_index") > 0]
    if not keepers:
        return
    last = max(keepers, key=lambda node: node.number("ironkv_undo_flush_until"))
    index = last.number("ironkv_undo_flush_index")
    keys = last.number("ironkv_undo_flush_keys")
    names = ", ".join(node.id for node in keepers if node.number("ironkv_undo_flush_index") == index)
    until_s = last.number("ironkv_undo_flush_until")
    flushed_s = last.number("ironkv_undo_flush_time")
    text = (
        f"at {SINCE}, a FLUSHALL or FLUSHDB in log entry {index} has deleted {keys:,} "
        f"{'key' if keys == 1 else 'keys'}. If that was a mistake, see docs/undo.md. The old data "
        f"stays on {names} for up to {ceil((until_s - flushed_s) / 60)} min after the flush, and for less if "
        "clients write much. This note stays as long as the old data, even after an undo"
    )
    yield Finding(Level.ADVICE, "flush", text, flushed_s)


def _difference(node: NodeStatus) -> str:
    """Return what a node says about a difference between replicas; empty if it knows none."""
    text = node.info.get("ironkv_replica_difference", "no")
    return "" if text == "no" else text


def _loading(node: NodeStatus) -> Iterator[Finding]:
    if node.waits_for_operator:
        yield trouble("state", node.waits_for_operator)
    else:
        yield trouble("state", f"{node.id}: {_difference(node) or progress_of(node.info)}")


def _warm_up(node: NodeStatus) -> Iterator[Finding]:
    work = node.info.get("ironkv_warming_up", "no")
    if work != "no" and not node.is_recovering:
        advice = "" if node.is_alone else ". Do not restart another node yet"
        yield trouble(WARM_UP, f"{node.id} is still {work} after its start{advice}")


def _membership(node: NodeStatus) -> Iterator[Finding]:
    if node.waits_for_operator:
        yield trouble("state", f"{node.id} reaches no leader, and {node.waits_for_operator}")
    if node.info.get("raft_member") == "0":
        yield trouble(
            "state",
            f"{node.id} is not a member of the cluster, and serves no keys. Stop it if it was removed. "
            "Otherwise add it with `ironkv members add`",
        )
    elif node.info.get("raft_awaits_founding") == "1":
        yield trouble("state", f"{node.id} {AWAITS_FOUNDING}")
    elif node.is_recovering and not node.info.get("raft_leader"):
        yield trouble(
            "state",
            f"{node.id} has started with an empty data directory, and has not reached a leader yet. It "
            "cannot copy the data until it does: check that the other nodes are up and reachable",
        )
    elif node.is_recovering:
        yield trouble(
            "state",
            f"{node.id} is recovering: it started with an empty or outdated data directory, and is still "
            "copying the data from the leader. It also needs all other voters, so start or remove any that "
            "is down",
        )
    if node.info.get("shard_unjoined") == "1":
        yield trouble(
            "state",
            f"{node.id} serves no keys, because its shard is not part of the cluster. Add a new shard with "
            "`ironkv shards add ADDRESS --host FIRST_SHARD`. Restore a shard that has lost its disks "
            "from a backup",
        )


def _replicas(node: NodeStatus) -> Iterator[Finding]:
    guide = "See docs/repair.md#replicas-that-differ"
    if difference := _difference(node):
        yield trouble("replicas", f"{node.id}: {difference}. {guide}")
    elif node.number("recent_replica_differences") > 0:
        yield trouble("replicas", f"{node.id} has found replicas with different data {RECENTLY}. {guide}")
    for name in filter(None, node.info.get("ironkv_replicas_left_out", "").split(",")):
        yield warning(
            "replicas",
            f"{name} was left out of the recent data comparisons between the nodes, so wrong data on that "
            f"node would go unnoticed. Check its version, free memory and CPU load. {guide}",
        ).about(name)


def _writes(node: NodeStatus, leader: NodeStatus | None) -> Iterator[Finding]:
    if node.info.get("host_data_in_place") == "0":
        return  # the finding "data directory" has the remedy
    reason = node.info.get("ironkv_writes_refused", "no")
    if reason != "no":
        if "maxmemory" in reason:
            advice = f"Delete keys, or {RAISE_MAXMEMORY}"
        elif "free memory" in reason:
            advice = "Delete keys, or add memory to the machines or containers"
        elif "quota" in reason:
            advice = "Delete keys, or raise disk.quota in its settings and restart it"
        elif "map size" in reason:
            advice = "Raise journal.map_size in its settings, and restart it"
        elif node.journal_waits:
            advice = f"Even deletes fail. Free up space on its disk. {FULL_DISK_GUIDE}"
        else:
            advice = f"Free up space on its disk, or delete keys. {FULL_DISK_GUIDE}"
        if "map size" not in reason and not node.journal_waits:
            advice = _workers_first(leader or node, advice)
        yield trouble("writes", f"{node.id} refuses commands that add data: {reason}. {advice}")
    elif node.journal_waits:
        yield trouble("writes", f"{node.id}: a write is waiting for disk space. Free up space on its disk")
    elif (count := node.number("recent_refused_writes")) > 0:
        yield warning(
            "writes",
            f"{node.id} has refused commands with OOM or MISCONF {RECENTLY} ({count:,} in total). Check "
            "maxmemory, maxmemory-clients, and the free memory and disk space of the machine",
        )


def _workers_first(node: NodeStatus, advice: str) -> str:
    """Return the advice about a full node. It begins with the workers if they can free much of the space."""
    if not (queue := node.info.get("queues_longest")):
        return advice
    otherwise = advice[0].lower() + advice[1:]
    return f"Start workers for the queue {queue}: they can drain even a full node. Otherwise {otherwise}"


def _maxmemory(node: NodeStatus, leader: NodeStatus | None) -> Iterator[Finding]:
    """Check the limit on followers, too: it has no effect there until the next election."""
    limit = node.number("maxmemory")
    if limit <= 0:
        return
    used = node.number("used_memory")
    evicts = node.info.get("maxmemory_policy") != "noeviction"
    evicts |= bool(node.config.get("limits.maxmemory_policy_by_db"))
    if used > NEAR * limit and not evicts and node.info.get("ironkv_writes_refused", "no") == "no":
        advice = _workers_first(leader or node, f"Delete keys, or {RAISE_MAXMEMORY}")
        when = "refuses writes once it reaches"
        if used > limit:  # the jobs of a full queue may have taken it there
            when = "can refuse writes at any time, because that exceeds"
        yield warning(
            "memory",
            f"{node.id} has {size(used)} of data. As leader, it {when} its "
            f"maxmemory of {size(limit)}. {advice}",
        )


def _unpacking(node: NodeStatus) -> Iterator[Finding]:
    if (spent_s := node.number("recent_unpacking_seconds")) >= UNPACKING_S:
        yield warning(
            "memory",
            f"{node.id} has spent {duration(spent_s)} on unpacking compressed collections {RECENTLY}, which "
            "makes commands on them slow. A node keeps the collections in use unpacked only if its memory "
            f"allows. Add memory, and {RAISE_MAXMEMORY}",
        )


def _storage(node: NodeStatus) -> Iterator[Finding]:
    if node.info.get("host_data_in_place") == "0":
        remedy = "stop it, and make a new data directory with `ironkv restore`"
        if any(member.get("vote") == "voter" for member in node.members if member["id"] != node.id):
            remedy = (
                "make sure that all other nodes are healthy, stop only this one, move what is left of its "
                "data directory away, and start it: it copies the data from the leader"
            )
        yield trouble(
            "data directory",
            f"files of {node.id} were deleted or moved while the node was running, so it may lose its data "
            "when it stops. "
            "If they were moved, move them back. Otherwise run `ironkv backup FILE` now. Once that has "
            f"succeeded, {remedy}",
        )
    if node.info.get("rdb_last_bgsave_status") == "err" and not node.lacks_disk_space:
        yield trouble(
            "snapshots",
            f"{node.id}: the last snapshot failed, so the journal (the Raft log on disk) keeps growing. The "
            "node's log file has the reason. Retry with BGSAVE",
        )
    used = node.number("aof_current_size") - max(node.number("ironkv_journal_bytes_free"), 0)
    limit = node.number("ironkv_journal_bytes_mapped")
    if 0 < JOURNAL_FULL * limit < used:
        yield warning(
            "journal",
            f"{node.id}'s journal (the Raft log on disk) uses {size(used)} of at most {size(limit)}. "
            "Raise journal.map_size, or lower snapshot.after_journal_bytes",
        )


def _damage(node: NodeStatus) -> Iterator[Finding]:
    guide = "See docs/repair.md#damage-that-a-running-node-finds"
    age_s = node.number("ironkv_damage_seconds_ago")
    if node.info.get("ironkv_damage_unrepaired") == "1":
        yield trouble(
            "corruption",
            f"{node.id} has a corrupt file, and has not yet rewritten the file from memory. Do not stop the "
            f"node now: it may not start again. {guide}",
        )
    elif 0 <= age_s < DAMAGE_SHOWN_S:
        yield warning(
            "corruption",
            f"{node.id} found a corrupt file {duration(age_s)} ago, and has repaired it. "
            f"Check its disk. {guide}",
        )


def _progress(node: NodeStatus, cause: str) -> Iterator[Finding]:
    if node.role != LEADER:
        return
    if (waited_s := node.number("raft_unapplied_seconds")) >= STUCK_S and not node.journal_waits:
        suspects = "the disk" if node.is_alone else "the network between the nodes, and the disk on all nodes"
        advice = cause or f"Check {suspects}"
        yield trouble(
            "writes",
            f"writes at {node.id} have been waiting for a commit for {duration(waited_s)}. {advice}",
        )
    slowest_us = node.number("recent_commit_p99_usec")
    if slowest_us > SLOW_COMMIT_US and node.number("recent_commits") >= COMMITS_MIN:
        advice = "If the disks are fast, check the network between the nodes"
        if node.is_alone:
            advice = "Check its disk"
        yield warning(
            "commits",
            f"1 % of the writes at {node.id} took {slowest_us / 1000:,.0f} ms or more {RECENTLY}. "
            f"{cause or advice}",
        )


def _followers(node: NodeStatus, cause: str) -> Iterator[Finding]:
    """Find followers that answer the leader, but do not store what it sends."""
    behind = fields(node.info.get("raft_behind_seconds", ""))
    for member in node.members:
        name = member["id"]
        behind_s = int(behind.get(name, 0))
        if behind_s < BEHIND_S or not member["online"] or member.get("vote") == "standby":
            continue
        report = warning if member.get("vote") == "learner" else trouble
        advice = cause or "If the lag grows, check the node's disk, CPU and network"
        yield report(
            "followers",
            f"{name} is {duration(behind_s)} behind the leader, and does not help to commit writes until it "
            f"has caught up. {advice}",
        ).about(name)


def _standby(node: NodeStatus) -> Iterator[Finding]:
    lag_s = node.number("raft_standby_lag_ms") / 1000
    if lag_s > STANDBY_LAG_S:
        yield warning(
            "standby",
            f"{node.id} is up to {lag_s:,.0f} s behind the leader. Check the network between them",
        )
    elif lag_s >= 0:
        yield fine("standby", f"{node.id} is at most {lag_s:.1f} s behind")


def _blocked_clients(node: NodeStatus) -> Iterator[Finding]:
    if (ran_ms := node.number("busy_script_milliseconds")) >= 0:
        yield trouble(
            "scripts",
            f"{node.id} has been running one script for {duration(ran_ms / 1000)}, which blocks its "
            "clients. Stop the script's client if that retries. Then abort the script with SCRIPT KILL or "
            "FUNCTION KILL, which discards all of its writes",
        )
    if (left_ms := node.number("paused_all_milliseconds")) > 0:
        yield trouble(
            "clients", f"CLIENT PAUSE blocks all requests at {node.id} for another {duration(left_ms / 1000)}"
        )
    elif (left_ms := node.number("paused_writes_milliseconds")) > 0:
        yield trouble(
            "clients",
            f"CLIENT PAUSE blocks writes at {node.id} for another {duration(left_ms / 1000)}. To resume "
            "them, send CLIENT UNPAUSE to that node",
        )


def _waits(node: NodeStatus, cause: str) -> Iterator[Finding]:
    if (waited_s := node.number("recent_write_pacing_seconds")) >= WAITED_S:
        yield warning(
            "writes",
            f"{node.id} has held back writes for {duration(waited_s)} {RECENTLY}, so that snapshots could "
            "free disk space. Enlarge the disks of the nodes",
        )
    if (waited_s := node.number("recent_publisher_throttle_seconds")) >= WAITED_S:
        advice = cause or "Check the network between the nodes, and their CPU load"
        yield warning(
            "publishers",
            f"{node.id} has held back publishers for {duration(waited_s)} {RECENTLY}, because other nodes "
            f"did not take the messages fast enough. {advice}",
        )


def _clients(node: NodeStatus) -> Iterator[Finding]:
    connected = node.number("connected_clients")
    maximum = node.number("maxclients")
    advice = "Look for a leaking connection pool, or raise maxclients"
    if 0 < maximum <= connected:
        yield trouble(
            "clients", f"{node.id} has reached maxclients ({maximum:,}), and rejects new clients. {advice}"
        )
    elif maximum > 0 and connected > MANY_CLIENTS * maximum:
        yield warning(
            "clients",
            f"{node.id} has {connected:,} of {maximum:,} clients. At that limit, it rejects new ones, and a "
            f"failover can lock out connected ones. {advice}: see "
            "docs/proxy.md#limit-the-number-of-clients",
        )
    elif (count := node.number("recent_rejected_connections")) > 0:
        yield warning(
            "clients",
            f"{node.id} has rejected connections {RECENTLY} ({count:,} in total), because of maxclients or "
            "protected-mode",
        )


def _internal_error(node: NodeStatus) -> Iterator[Finding]:
    if exception := node.info.get("ironkv_obstacles"):
        how = "Restart that node" if node.is_alone else "Restart that node while the other nodes are up"
        yield restart_needed(node.id, exception, how)


def _starts(node: NodeStatus) -> Iterator[Finding]:
    if (count := node.number("recent_starts")) > STARTS_MAX:
        yield warning(
            "restarts",
            f"{node.id} has started {count} times {RECENTLY} without a clean shutdown. Its log file shows "
            "why it exited. If the log breaks off without an error, the node was killed, for example by the "
            "OOM killer",
        )
