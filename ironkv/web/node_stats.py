"""Node stats as plain data, for /status, /metrics and the console.

They are collected on the node's loop, which takes well under a millisecond.
"""

import os
from typing import TYPE_CHECKING, Any

from ironkv.config.settings import http_port_of
from ironkv.features.cluster.status import raft_status
from ironkv.features.pubsub.subscriptions import Subscriptions
from ironkv.state.commands.table import every
from ironkv.system import clock
from ironkv.system.log_output import log_status

if TYPE_CHECKING:
    from ironkv.node.node import Node


def collect_stats(node: Node) -> dict[str, Any]:
    """Return the node's stats. Units are seconds and bytes, unless a name says otherwise."""
    group = node.group
    statistics = node.server.statistics
    loaded = node.group.persistence.progress
    warm_up = node.features.warm_up
    commands_s, in_s, out_s = statistics.rates()
    return {
        "id": node.settings.node.id,
        "version": node.features.info.version,
        "run_id": node.server.run_id,
        "pid": os.getpid(),
        "time": clock.wall_s(),
        "uptime": node.features.info.uptime_s,
        "cluster": node.settings.cluster.name if node.settings.cluster.enabled else None,
        "loading": node.group.loading,
        "recovered": loaded.share,
        "loading_left_s": loaded.left_s,
        "recovery_seconds": loaded.took_s,
        "stopping": node.stopping,
        "warm_up": {"work": warm_up.work, "delays_readiness": warm_up.delays_readiness},
        "raft": _raft(node),
        "nodes": _nodes(node),
        "clients": _clients(node),
        "waited": dict(group.stats.waited_s),
        "limited": _limited(node),
        "relayed": forwarded(node),
        "commands": {"processed": statistics.commands_processed, "per_second": commands_s},
        "cpu_percent": node.features.recent.cpu.current_percent,
        "recent": _recent(node),
        "calls": _calls(),
        "errors": dict(statistics.errors),
        "obstacles": node.group.scheduler.internal_errors.count,
        "network": {
            "in": statistics.bytes_in, "out": statistics.bytes_out,
            "in_per_second": in_s, "out_per_second": out_s,
        },
        "memory": _memory(node),
        "keys": [
            {"db": database.index, "keys": database.key_count(), "expires": database.deadline_count()}
            for database in node.keyspace.used()
        ],
        "hits": node.keyspace.counters.hits,
        "misses": node.keyspace.counters.misses,
        "time_ahead_s": node.group.time.skew_ms / 1000,
        "expired": node.keyspace.counters.expired,
        "evicted": node.keyspace.counters.evicted,
        "unpacking_s": node.keyspace.counters.unpacking_s,
        "journal": {**group.persistence.journal.view(), "loading": group.loading},
        "snapshot": _snapshot(node),
        "last_backup_s": node.features.last_backup.time_s,
        "tls": _tls(node),
        "log": log_status()._asdict(),
        "histograms": _histograms(node),
        **{name: value for part in node.modules.all for name, value in part.stats().items()},
    }  # fmt: skip


def _recent(node: Node) -> dict[str, int]:
    """Return the load of the last 30 s: mean commands/s, and the commit latency in microseconds."""
    history = list(node.group.stats.history)[-30:]
    rates, medians, worsts = (
        zip(*(row[1:] for row in history), strict=True) if history else ((0,), (0,), (0,))
    )
    return {
        "commands_per_second": sum(rates) // len(rates),
        "commit_median_us": sorted(medians)[len(medians) // 2],
        "commit_p99_us": max(worsts),
    }


def _raft(node: Node) -> dict[str, Any]:
    meter = node.group.stats
    seen = {
        name: value
        for name, value in raft_status(node.group)._asdict().items()
        if name not in ("nodes", "leader_address")
    }
    return {
        **seen,
        "durable": node.group.driver.core.durable_index if not node.group.loading else seen["last_index"],
        "obstacle": node.group.links.obstacle(),
        "standby_lag_ms": node.features.standby.lag_ms,
        "elections": meter.elections,
        "elections_won": meter.elections_won,
        "leader_changes": meter.leader_changes,
        "proposals": meter.proposals,
        "proposals_refused": meter.proposals_refused,
        "in_flight_bytes": node.group.proposals.in_flight.bytes,
        "reads_alone": not node.group.loading and node.group.driver.core.reads_alone,
        "lease": not node.group.loading and node.group.has_lease(),
    }


def _nodes(node: Node) -> list[dict[str, Any]]:
    """Return the members. On the leader, `lag` is the number of entries that a member lacks on disk.

    It is None until the member has confirmed an entry to this leader.
    """
    raft = raft_status(node.group)
    ports = {**node.group.address_book.http_ports, node.settings.node.id: node.settings.http.port}
    peers = node.group.address_book.peers
    return [
        {
            **member._asdict(),
            # `host` may be an announced address, which only clients can reach.
            "peer_host": peers.get(member.id, (member.host,))[0],
            # A member that is still loading has not told its port yet, and most have the default one.
            "http_port": ports.get(member.id, http_port_of(member.port)),
            "lag": raft.last_index - member.match if member.match else None,
        }
        for member in raft.nodes
    ]


def _calls() -> dict[str, dict[str, Any]]:
    """Return statistics for each used command: counts, total seconds, and a latency histogram in µs.

    The subcommands of IRONKV are left out, because only proxies and tools send them. Behind a proxy, IRONKV
    SESSION-RUN would otherwise be the most frequent command. INFO commandstats still shows them.
    """
    return {
        command.lower_name: {
            "calls": command.usage.count,
            "seconds": command.usage.ns / 1e9,
            "rejected": command.usage.rejected,
            "failed": command.usage.failed,
            "shared": command.usage.shared,
            "buckets": list(command.usage.cumulative()),
        }
        for command in every()
        if (command.usage.counts or command.usage.rejected or command.usage.failed)
        and not command.lower_name.startswith("ironkv|")
    }


def _clients(node: Node) -> dict[str, int]:
    statistics = node.server.statistics
    clients = node.server.clients.by_id.values()
    return {
        "connected": len(clients),
        "most": node.settings.limits.maxclients,
        "blocked": sum(each.blocked for each in clients),
        "subscribed": sum(each.state(Subscriptions) is not None for each in clients),
        "received": statistics.connections_received,
        "rejected": statistics.connections_rejected,
    }


def _limited(node: Node) -> dict[str, Any]:
    """Return rate limits (0: none), refused requests, and the number of tracked addresses and users."""
    rates = node.features.rate_limits
    return {
        "rates": rates.rates._asdict(),
        "commands": dict(rates.limited),
        "bytes": rates.limited_bytes,
        "known": rates.known,
    }


def forwarded(node: Node) -> dict[str, int]:
    """Return counts of forwarded requests, and of the connections here for other nodes' clients."""
    forwarding = node.features.forwarding
    here = len(node.features.forwarded)
    if forwarding is None:
        return {"sessions": 0, "waiting": 0, "requests": 0, "unknown": 0, "sessions_here": here}
    return {
        "sessions": len(forwarding.forwarder.connections),
        "waiting": node.features.outages.waiting_clients(),
        "requests": forwarding.forwarder.requests,
        "unknown": forwarding.forwarder.unknown,
        "sessions_here": here,
    }


def _memory(node: Node) -> dict[str, Any]:
    usage = node.features.memory.usage()
    return {
        "used": usage.used,
        "resident": usage.resident,
        "peak": usage.peak,
        "limit": node.settings.limits.maxmemory,
        "full": node.features.memory.is_full,
    }


def _snapshot(node: Node) -> dict[str, Any]:
    """Return the state of the snapshots, and of the comparisons between replicas."""
    group = node.group
    comparison = node.features.comparison
    status = group.persistence.status()._asdict()
    return {
        "index": status.pop("newest_index"),
        **status,
        "suspect": group.is_suspect,
        "refetching": group.persistence.refetching.active,
        "failed_effects": group.machine.failed_effects,
        "difference": comparison.remark,
        "differing": len(comparison.differing),
        "differences": comparison.differences,
        "equal_index": comparison.equal_index,
    }


def _tls(node: Node) -> dict[str, Any] | None:
    """Return the validity periods of the certificates in use, and the error of a failed reload.

    Return None if the node uses no TLS.
    """
    if not node.settings.uses_tls:
        return None
    validity = {name: each._asdict() for name, each in node.certificates.validity.items()}
    return {"validity": validity, "error": node.certificates.error}


def _histograms(node: Node) -> dict[str, dict[str, Any]]:
    meter = node.group.stats
    return {
        name: {"sum": histogram.total, "buckets": list(histogram.cumulative())}
        for name, histogram in (
            ("commit_us", meter.commits),
            ("apply_us", meter.applies),
            ("journal_us", node.group.persistence.writer.took),
            ("loop_late_us", meter.loop_lag),
            ("batch_commands", meter.batches),
        )
    }
