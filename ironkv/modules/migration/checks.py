"""Health checks of a migration from Redis (`ironkv migrate`)."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ironkv.admin.diagnosis.findings import Finding, fine, trouble, warning
from ironkv.admin.diagnosis.health_checks import HealthChecks
from ironkv.admin.diagnosis.node_status import NodeStatus, leader_of
from ironkv.system.units import duration, size

LAG_S: Final = 60
"""Seconds by which the cluster may be behind a source that it follows."""


def judge(nodes: Sequence[NodeStatus]) -> Iterator[Finding]:
    node = leader_of(nodes) or max(nodes, key=lambda each: each.number("raft_applied_index"), default=None)
    if node is None:
        return
    info = node.info
    state = info.get("migration_state", "none")
    source = info.get("migration_source")
    lag_s = float(info.get("migration_lag_seconds", 0))
    if state == "none":
        return
    if state == "stopped":
        yield trouble(
            "migration",
            f"the migration from {source} has stopped: {info.get('migration_error')}. Fix the cause, run "
            "`ironkv migrate --abort`, and start the migration again",
        )
    elif info.get("migration_source_lost") == "1":
        why = f" ({reason})" if (reason := info.get("migration_trouble")) else ""
        yield trouble(
            "migration",
            f"the migration has had no connection to its source {source} for "
            f"{duration(node.number('migration_without_source_seconds'))}{why}, so the cluster's data is "
            "stale. Bring the source back, or run `ironkv migrate SOURCE` with the source's new address",
        )
    elif state == "following" and lag_s > LAG_S:
        yield warning(
            "migration",
            f"the cluster is {duration(lag_s)} behind its source {source}. Do not run `ironkv migrate "
            "--finish` until the cluster has caught up. If the lag keeps growing, the source receives more "
            "writes than the cluster can apply",
        )
    else:
        yield fine("migration", f"{state}, from {source}")
    yield from _sentinels(node)


def _sentinels(node: NodeStatus) -> Iterator[Finding]:
    agreeing = node.number("migration_sentinels_agreeing")
    count = len(node.info.get("migration_sentinels", "").split(","))
    if 0 <= agreeing <= count // 2:
        why = f" ({reason})" if (reason := node.info.get("migration_sentinel_trouble")) else ""
        yield warning(
            "migration",
            f"only {agreeing} of {count} Sentinels confirm the primary that the cluster replicates "
            f"from{why}, so the cluster may miss a failover of the source. Check that the Sentinels are "
            "running and reachable",
        )


def summary(status: Mapping[str, str]) -> str:
    """Describe a migration for the cluster's status, from the leader's INFO; empty without one."""
    state = status.get("migration_state", "none")
    source = status.get("migration_source")
    if state == "none":
        return ""
    if state == "stopped":
        return f"the migration from {source} has stopped: {status.get('migration_error')}"
    if status.get("migration_source_lost") == "1":
        seconds = status.get("migration_without_source_seconds")
        why = status.get("migration_trouble") or describe_progress(status)
        return f"no connection to the source, Redis at {source}, for {seconds} s: {why}"
    if state == "following" and status.get("migration_link") == "up":
        return f"replicating from Redis at {source}, {status.get('migration_lag_seconds')} s behind"
    return f"migrating from Redis at {source}: {describe_progress(status)}"


def describe_progress(status: Mapping[str, str]) -> str:
    """Describe how far a shard has copied its source, from INFO migration of its leader."""
    if trouble := status.get("migration_trouble"):
        return f"no connection to the source: {trouble}"
    if status.get("migration_bytes", "0") == "0":
        return "waiting until the source sends its keys"
    keys = int(status["migration_keys"])
    total = int(status.get("migration_total_keys", 0))
    of = f" of {total:,}" if total else ""
    received = size(int(status.get("migration_bytes", 0)))
    rate = int(status.get("migration_keys_per_second", 0))
    left = int(status.get("migration_seconds_left", -1))
    return f"{keys:,}{of} keys, {received}, {rate:,} keys/s" + (f", {left} s left" if left >= 0 else "")


CHECKS: Final = HealthChecks(of_loaded_nodes=[judge], notes=[summary])
