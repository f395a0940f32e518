"""Prometheus metrics, made from the node's stats at each scrape. This module counts nothing itself.

Names follow https://prometheus.io/docs/practices/naming/: base units, and `_total` for counters.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry

from ironkv.modules.registry import provided
from ironkv.node.http.metric_families import Stats, counter, gauge, labelled

ROLES: Final = ("follower", "candidate", "leader")
DOUBLINGS: Final = range(1, 27)
"""Exponents n of the latency buckets: 2ⁿ - 1 microseconds, from 1 µs to 67 s."""
COUNT_DOUBLINGS: Final = range(1, 14)
"""Exponents n of the buckets for numbers of commands: 2ⁿ - 1."""
_OF_MODULES: Final = provided(lambda module: module.metrics)


class Collected(Collector):
    """Collector for one node's stats, taken at one moment."""

    def __init__(self, stats: Stats) -> None:
        self._stats = stats

    def collect(self) -> Iterator[Metric]:
        yield from _health(self._stats)
        of_the_core = _node, _raft, _commands, _clients, _keyspace, _journal, _snapshots
        for part in (*of_the_core, *_OF_MODULES, _times):
            yield from part(self._stats)


def render(stats: Stats, accept: str = "") -> tuple[bytes, str]:
    """Return the page and its content type: OpenMetrics if accepted, otherwise Prometheus's text format."""
    registry = CollectorRegistry()
    registry.register(Collected(stats))
    registry.register(ProcessCollector(registry=None))
    encoder, content_type = choose_encoder(accept)
    return encoder(registry), content_type


def _histogram(
    name: str, what: str, stats: Mapping[str, Any], unit: float = 1e6, doublings: range = DOUBLINGS
) -> Metric:
    """Return a histogram. `unit` is the number of units in the stats per unit of the metric."""
    metric = HistogramMetricFamily(f"ironkv_{name}", what)
    metric.add_metric([], _buckets(stats["buckets"], unit, doublings), stats["sum"] / unit)
    return metric


def _buckets(seen: Sequence[Sequence[int]], unit: float, doublings: range) -> list[tuple[str, float]]:
    """Return cumulative counts at fixed bounds, because Prometheus compares each bucket with its own past."""
    buckets = []
    at = 0
    so_far = 0
    for doubling in doublings:
        maximum = (1 << doubling) - 1
        while at < len(seen) and seen[at][0] <= maximum:
            so_far = seen[at][1]
            at += 1
        buckets.append((str(maximum / unit), float(so_far)))
    buckets.append(("+Inf", float(seen[-1][1] if seen else 0)))
    return buckets


def _health(stats: Stats) -> Iterator[Metric]:
    if "health" not in stats:  # the verdict is no part of the node's own stats (`node.http.findings`)
        return
    yield gauge(
        "health", "State of the whole cluster: 0 if healthy, 1 with warnings, 2 with errors.", stats["health"]
    )
    labels = ["level", "subject", "shard", "node"]
    findings = GaugeMetricFamily(
        "ironkv_findings",
        "Findings of `ironkv doctor` for the whole cluster, as this node sees it.",
        labels=labels,
    )
    for each in stats["findings"]:
        findings.add_metric([each[label] for label in labels], float(each["count"]))
    yield findings
    yield labelled(
        GaugeMetricFamily,
        "proxy_cpu_ratio",
        "Share of one CPU core that a proxy has used in the last 5 s, as the proxy reports it to the nodes.",
        "proxy",
        {name: percent / 100 for name, percent in stats["proxy_cpu_percent"].items()},
    )


def _node(stats: Stats) -> Iterator[Metric]:
    info = GaugeMetricFamily(
        "ironkv_info", "Identity of the node; always 1.", labels=["id", "version", "cluster"]
    )
    info.add_metric([stats["id"], stats["version"], stats["cluster"] or ""], 1)
    yield info
    yield gauge("uptime_seconds", "Time since the node started.", stats["uptime"])
    yield gauge("loading", "1 while the node loads its state from disk.", stats["loading"])
    yield gauge(
        "recovery_seconds", "Time to load the state from disk at the start.", stats["recovery_seconds"]
    )
    memory = stats["memory"]
    yield gauge(
        "memory_resident_bytes",
        "Memory of the process, including mapped files.",
        memory["resident"],
    )
    yield gauge("memory_used_bytes", "Private memory, which maxmemory limits.", memory["used"])
    yield gauge("memory_limit_bytes", "maxmemory; 0 means no limit.", memory["limit"])
    yield gauge("memory_peak_bytes", "Peak of the private memory.", memory["peak"])
    yield gauge("log_failing", "1 while the log cannot be written.", bool(stats["log"]["error"]))
    yield counter("log_lost_lines_total", "Log lines that could not be written.", stats["log"]["lost_lines"])
    if stats["tls"]:
        yield from _tls(stats["tls"])


def _tls(tls: Stats) -> Iterator[Metric]:
    validity = tls["validity"].items()
    yield labelled(
        GaugeMetricFamily,
        "tls_expiry_timestamp_seconds",
        "Unix time at which the certificate in use, or its authority, expires.",
        "of",
        {name: each["not_after"] for name, each in validity},
    )
    yield labelled(
        GaugeMetricFamily,
        "tls_lifetime_seconds",
        "Length of the period in which the certificate in use, or its authority, is valid.",
        "of",
        {name: each["not_after"] - each["not_before"] for name, each in validity},
    )
    yield gauge("tls_reload_failed", "1 while changed TLS files are invalid and unused.", bool(tls["error"]))


def _raft(stats: Stats) -> Iterator[Metric]:
    raft = stats["raft"]
    roles = {role: role == raft["role"] for role in ROLES}
    yield labelled(GaugeMetricFamily, "raft_role", "1 for the current role of this node.", "role", roles)
    yield gauge("raft_term", "The current term.", raft["term"])
    yield gauge("raft_has_leader", "1 if a leader is known.", bool(raft["leader"]))
    yield gauge("raft_lease", "1 if reads are served locally under a lease.", raft["lease"])
    yield gauge("raft_fresh", "1 while a node with a new or lost disk is recovering.", raft["fresh"])
    yield gauge("raft_last_index", "Index of the newest log entry.", raft["last_index"])
    yield gauge("raft_durable_index", "Index of the newest entry on this disk.", raft["durable"])
    yield gauge("raft_commit_index", "Index of the newest entry known to be committed.", raft["commit"])
    yield gauge("raft_applied_index", "Index of the newest applied entry.", raft["applied"])
    yield counter("raft_elections_total", "Elections started by this node.", raft["elections"])
    yield counter("raft_elections_won_total", "Elections won by this node.", raft["elections_won"])
    yield counter(
        "raft_leader_changes_total", "Changes of the leader seen by this node.", raft["leader_changes"]
    )
    yield counter("raft_proposals_total", "Write batches appended to the log.", raft["proposals"])
    yield counter(
        "raft_proposals_refused_total", "Write batches that were refused.", raft["proposals_refused"]
    )
    yield gauge("raft_proposals_bytes", "Bytes of writes queued or in flight.", raft["in_flight_bytes"])
    if raft["standby_lag_ms"] is not None:
        what = "Age of the oldest acknowledged write that this node may lack (standby only)."
        yield gauge("standby_lag_seconds", what, raft["standby_lag_ms"] / 1000)
    others = [each for each in stats["nodes"] if each["id"] != stats["id"]]
    online = {each["id"]: each["online"] for each in others}
    yield labelled(
        GaugeMetricFamily, "peer_online", "1 if this node is connected to the peer.", "peer", online
    )
    lag = {each["id"]: each["lag"] for each in others if each["lag"] is not None}
    yield labelled(
        GaugeMetricFamily,
        "follower_lag_entries",
        "Entries that a follower does not have on disk (leader only).",
        "peer",
        lag,
    )
    silent = {each["id"]: each["lag_ms"] / 1000 for each in others if each["lag_ms"] is not None}
    yield labelled(
        GaugeMetricFamily,
        "follower_silent_seconds",
        "Time since the last message from a follower (leader only).",
        "peer",
        silent,
    )


def _commands(stats: Stats) -> Iterator[Metric]:
    yield counter(
        "commands_processed_total", "Commands received from clients.", stats["commands"]["processed"]
    )
    yield from _by_command(stats["calls"])
    yield labelled(
        CounterMetricFamily,
        "error_replies_total",
        "Error replies, by error code.",
        "code",
        stats["errors"],
    )
    network = stats["network"]
    yield counter("network_received_bytes_total", "Bytes of requests.", network["in"])
    yield counter("network_sent_bytes_total", "Bytes of replies.", network["out"])


def _by_command(calls: Stats) -> Iterator[Metric]:
    outcomes = CounterMetricFamily(
        "ironkv_commands_total",
        "Calls by command and outcome: ok, failed (error reply) or rejected (not run).",
        labels=["command", "outcome"],
    )
    seconds = HistogramMetricFamily(
        "ironkv_command_seconds",
        "Run time of a call, without waiting. Light calls of a batch get equal shares of its time.",
        labels=["command"],
    )
    shared = CounterMetricFamily(
        "ironkv_commands_shared_total",
        "Calls that were not timed one by one, but got a share of the time of their batch.",
        labels=["command"],
    )
    for name, each in calls.items():
        outcomes.add_metric([name, "ok"], max(each["calls"] - each["failed"], 0))
        outcomes.add_metric([name, "failed"], each["failed"])
        outcomes.add_metric([name, "rejected"], each["rejected"])
        seconds.add_metric([name], _buckets(each["buckets"], 1e6, DOUBLINGS), each["seconds"])
        shared.add_metric([name], each["shared"])
    yield shared
    yield outcomes
    yield seconds


def _clients(stats: Stats) -> Iterator[Metric]:
    clients = stats["clients"]
    yield gauge("clients_connected", "Clients connected now.", clients["connected"])
    yield gauge("clients_limit", "maxclients.", clients["most"])
    yield gauge(
        "clients_blocked", "Clients that wait for a key, or for the end of a pause.", clients["blocked"]
    )
    yield gauge("clients_subscribed", "Clients with a subscription.", clients["subscribed"])
    yield counter("connections_received_total", "Connections accepted.", clients["received"])
    yield counter(
        "connections_rejected_total", "Connections refused because of maxclients.", clients["rejected"]
    )
    yield counter(
        "obstacles_total",
        "Requests and background work that failed for lack of memory or by an internal error.",
        stats["obstacles"],
    )
    yield from _limits(stats["limited"])
    yield from _forwarded(stats["relayed"])


def _limits(limited: Stats) -> Iterator[Metric]:
    refused = "Requests refused by the rate limit of an address or a user."
    yield labelled(CounterMetricFamily, "limited_total", refused, "by", limited["commands"])
    yield counter("limited_bytes_total", "Bytes of requests refused by a rate limit.", limited["bytes"])
    yield gauge("rate_limit_known", "Addresses and users tracked for rate limits.", limited["known"])
    allowed = GaugeMetricFamily(
        "ironkv_rate_limit", "Allowed per second; 0 means no limit.", labels=["by", "unit"]
    )
    for by in ("address", "user"):
        for unit in ("commands", "bytes"):
            allowed.add_metric([by, unit], limited["rates"][f"{by}_{unit}"])
    yield allowed


def _forwarded(forwarded: Stats) -> Iterator[Metric]:
    yield gauge(
        "relay_sessions", "Clients of this node that have a session on the leader.", forwarded["sessions"]
    )
    yield gauge(
        "relay_sessions_served", "Sessions here for clients of other nodes.", forwarded["sessions_here"]
    )
    yield gauge(
        "relay_clients_waiting", "Clients with requests that wait for a leader.", forwarded["waiting"]
    )
    yield counter(
        "relay_requests_total", "Requests forwarded to a leader for local clients.", forwarded["requests"]
    )
    yield counter("relay_unknown_total", "Forwarded writes with unknown outcome.", forwarded["unknown"])


def _keyspace(stats: Stats) -> Iterator[Metric]:
    by_db = {str(each["db"]): each for each in stats["keys"]}
    keys = {db: each["keys"] for db, each in by_db.items()}
    expires = {db: each["expires"] for db, each in by_db.items()}
    yield labelled(GaugeMetricFamily, "keys", "Keys.", "db", keys)
    yield labelled(GaugeMetricFamily, "keys_expiring", "Keys with an expiry time.", "db", expires)
    yield gauge(
        "cluster_time_ahead_seconds",
        "Time by which the cluster's time is ahead of most voters' clocks; 0 on a follower.",
        stats["time_ahead_s"],
    )
    yield counter("expired_keys_total", "Expired keys.", stats["expired"])
    yield counter("evicted_keys_total", "Keys evicted to make room.", stats["evicted"])


def _journal(stats: Stats) -> Iterator[Metric]:
    journal = stats["journal"]
    snapshot = stats["snapshot"]
    yield gauge("journal_bytes", "Size of the journal on disk.", journal["bytes_used"])
    yield gauge("journal_free_bytes", "Free bytes within the journal.", journal["bytes_free"])
    yield gauge(
        "journal_limit_bytes", "Maximum size of the journal (journal.map_size).", journal["bytes_mapped"]
    )
    yield gauge("journal_first_index", "Index of the oldest entry in the journal.", journal["first_index"])
    yield gauge("journal_waits", "1 while a write waits for disk space.", snapshot["journal_waits"])
    refused = bool(snapshot["lacking"] or stats["memory"]["full"])
    yield gauge("writes_refused", "1 while commands that add data are or would be refused.", refused)


def _snapshots(stats: Stats) -> Iterator[Metric]:
    snapshot = stats["snapshot"]
    yield gauge("snapshot_index", "Index of the newest snapshot's last entry.", snapshot["index"])
    yield gauge("snapshot_bytes", "Size of the snapshots on disk.", snapshot["bytes_used"])
    yield gauge("snapshot_in_progress", "1 while the node takes a snapshot.", snapshot["in_progress"])
    yield gauge("snapshot_failed", "1 if the last snapshot failed.", bool(snapshot["error"]))
    yield gauge("snapshot_last_seconds", "Duration of the last snapshot.", snapshot["last_took_ms"] / 1000)
    yield gauge(
        "snapshot_last_written_bytes", "Bytes written by the last snapshot.", snapshot["last_bytes_written"]
    )
    yield gauge("snapshot_timestamp_seconds", "Unix time of the last snapshot.", snapshot["saved_s"])
    yield gauge(
        "snapshot_changes_since", "Changes of keys since the last snapshot.", snapshot["changes_since"]
    )
    yield gauge(
        "last_backup_timestamp_seconds",
        "Unix time of the last backup from any node of the cluster; 0 if none is known.",
        stats["last_backup_s"],
    )
    yield gauge(
        "scrub_timestamp_seconds", "Unix time of the last check of all files.", snapshot["scrubbed_s"]
    )
    yield counter(
        "damage_found_total", "Damage found in the journal or a snapshot.", snapshot["damage_count"]
    )
    yield gauge("damage_unrepaired", "1 while a file has known damage.", snapshot["is_damaged"])
    yield gauge("replicas_differing", "Replicas whose state differs (leader only).", snapshot["differing"])
    yield counter("replica_differences_total", "Differences found between replicas.", snapshot["differences"])
    yield gauge(
        "replicas_equal_index",
        "Index of the newest entry at which all voters were equal.",
        snapshot["equal_index"],
    )
    yield counter("failed_effects_total", "Effects of scripts that failed here.", snapshot["failed_effects"])
    yield gauge("state_suspect", "1 while the state may differ and is not served.", snapshot["suspect"])
    yield gauge("refetching", "1 while the node replaces a state that differed.", snapshot["refetching"])


def _times(stats: Stats) -> Iterator[Metric]:
    seen = stats["histograms"]
    yield _histogram(
        "commit_seconds", "Time from a batch's proposal to its commit (leader).", seen["commit_us"]
    )
    yield _histogram("apply_seconds", "Time to apply the committed entries of one turn.", seen["apply_us"])
    yield _histogram("journal_write_seconds", "Time of a journal write, including fsync.", seen["journal_us"])
    yield _histogram("loop_late_seconds", "Delay of the event loop's timer.", seen["loop_late_us"])
    yield _histogram("batch_commands", "Commands in a batch.", seen["batch_commands"], 1, COUNT_DOUBLINGS)
