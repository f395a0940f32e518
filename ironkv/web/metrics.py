"""Prometheus metrics, made from the node's stats at each scrape. This module counts nothing itself.

Names follow https://prometheus.io/docs/practices/naming/: base units, and `_total` for counters.
"""

from base64 import b64decode
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry

from ironkv.hooks.registry import provided
from ironkv.web.metric_families import Stats, counter, gauge, labelled

ROLES: Final = ("follower", "candidate", "leader")
DOUBLINGS: Final = range(1, 27)
"""Exponents n of the latency buckets: 2ⁿ - 1 microseconds, from 1 µs to 67 s."""
COUNT_DOUBLINGS: Final = range(1, 14)
"""Exponents n of the buckets for numbers of commands: 2ⁿ - 1."""
OPENMETRICS: Final = "application/openmetrics-text"
ERROR_CODES: Final = frozenset({
    "ASK", "BUSY", "BUSYGROUP", "BUSYKEY", "CLUSTERDOWN", "CROSSSLOT", "DENIED", "ERR", "EXECABORT",
    "INVALIDOBJ", "LIMITED", "LOADING", "MASTERDOWN", "MISCONF", "MOVED", "NOAUTH", "NOGROUP", "NOPERM",
    "NOPROTO", "NOQUORUM", "NOSCRIPT", "NOSESSION", "NOTBUSY", "NOTLEADER", "OOM", "PARTIAL", "READONLY",
    "REDIRECT", "TIMEOUT", "TRYAGAIN", "UNBLOCKED", "UNKNOWN", "WRONGPASS", "WRONGTYPE",
})  # fmt: skip
"""Codes that may be a label, which anybody can read. A script's error may begin with a key or a value."""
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


class MetricsPage:
    """Metrics of one moment, which are rendered at most once in each of the two formats."""

    def __init__(self, stats: Stats) -> None:
        self._stats = stats
        self._rendered: dict[str, tuple[bytes, str]] = {}

    def extended(self, more: Stats) -> MetricsPage:
        """Return a page with further stats."""
        return MetricsPage({**self._stats, **more}) if more else self

    def in_format(self, accept: str) -> tuple[bytes, str]:
        """Return the result of `render` for a request with this header `Accept`."""
        chosen = f"{OPENMETRICS}; version=1.0.0" if OPENMETRICS in accept else ""
        if chosen not in self._rendered:
            self._rendered[chosen] = render(self._stats, chosen)
        return self._rendered[chosen]


def login_of(authorization: str) -> tuple[bytes, bytes] | None:
    """Return the user and the password in a header `Authorization: Basic …`, or None."""
    scheme, _, encoded = authorization.partition(" ")
    try:
        user, colon, password = b64decode(encoded, validate=True).partition(b":")
    except ValueError:
        return None
    return (user, password) if colon and scheme.lower() == "basic" else None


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
    """Return (upper bound, cumulative count) for each bucket of a Prometheus histogram.

    `seen` has such pairs for the node's own buckets. The result has the bound (2**n - 1) / `unit` for each n
    in `doublings`, and then `+Inf`. The bounds must be the same at every scrape, because Prometheus treats
    each bucket as a separate time series.
    """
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
    if "health" not in stats:  # the verdict is no part of the node's own stats (`web.findings`)
        return
    yield gauge(
        "health",
        "Health of the whole cluster: 0 if healthy, 1 with warnings, 2 with errors.",
        stats["health"],
    )
    labels = ["level", "subject", "shard", "node", "exception"]
    findings = GaugeMetricFamily(
        "ironkv_findings",
        "Number of errors, warnings and advice that `ironkv doctor` would print, as seen from this node.",
        labels=labels,
    )
    for each in stats["findings"]:
        findings.add_metric([each[label] for label in labels], float(each["count"]))
    yield findings
    yield labelled(
        GaugeMetricFamily,
        "proxy_cpu_ratio",
        "Share of one CPU core that a proxy has used in the last 5 s. Only the 20 busiest are listed.",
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
    yield gauge("loading", "1 while the node loads its data from disk.", stats["loading"])
    yield gauge(
        "loading_duration_seconds", "Time that loading the data took at startup.", stats["recovery_seconds"]
    )
    memory = stats["memory"]
    yield gauge(
        "memory_resident_bytes",
        "Resident set size (RSS) of the process, including memory-mapped files.",
        memory["resident"],
    )
    yield gauge("memory_used_bytes", "Size of the data, which maxmemory limits.", memory["used"])
    yield gauge("memory_limit_bytes", "Value of maxmemory; 0 means no limit.", memory["limit"])
    yield gauge("memory_peak_bytes", "Largest size of the data so far.", memory["peak"])
    yield gauge("log_failing", "1 while the node cannot write its log file.", bool(stats["log"]["error"]))
    yield counter("log_lost_lines_total", "Log lines that could not be written.", stats["log"]["lost_lines"])
    if stats["tls"]:
        yield from _tls(stats["tls"])


def _tls(tls: Stats) -> Iterator[Metric]:
    validity = tls["validity"].items()
    yield labelled(
        GaugeMetricFamily,
        "tls_expiry_timestamp_seconds",
        "Unix time at which the node's certificate, client certificate or CA certificate expires.",
        "type",
        {name: each["not_after"] for name, each in validity},
    )
    yield labelled(
        GaugeMetricFamily,
        "tls_lifetime_seconds",
        "Total validity period of the node's certificate, client certificate or CA certificate.",
        "type",
        {name: each["not_after"] - each["not_before"] for name, each in validity},
    )
    yield gauge(
        "tls_reload_failed",
        "1 while the TLS files on disk are invalid, so that the node keeps the old certificates.",
        bool(tls["error"]),
    )


def _raft(stats: Stats) -> Iterator[Metric]:
    raft = stats["raft"]
    roles = {role: role == raft["role"] for role in ROLES}
    yield labelled(GaugeMetricFamily, "raft_role", "1 for the current role of this node.", "role", roles)
    yield gauge("raft_term", "Current Raft term. It increases with each election.", raft["term"])
    yield gauge("raft_has_leader", "1 if this node knows which node is the leader.", bool(raft["leader"]))
    yield gauge(
        "raft_has_lease",
        "1 while the leader has a lease, and can serve reads without asking the followers.",
        raft["lease"],
    )
    yield gauge(
        "raft_recovering",
        "1 from a start with an empty or outdated data directory until the node has caught up.",
        raft["fresh"],
    )
    yield gauge("raft_last_index", "Index of the newest entry in this node's Raft log.", raft["last_index"])
    yield gauge(
        "raft_durable_index", "Index of the newest entry that this node has flushed to disk.", raft["durable"]
    )
    yield gauge("raft_commit_index", "Index of the newest entry known to be committed.", raft["commit"])
    yield gauge(
        "raft_applied_index",
        "Index of the newest entry that this node has applied to its keys.",
        raft["applied"],
    )
    yield counter("raft_elections_total", "Elections started by this node.", raft["elections"])
    yield counter("raft_elections_won_total", "Elections won by this node.", raft["elections_won"])
    yield counter(
        "raft_leader_changes_total", "Changes of the leader seen by this node.", raft["leader_changes"]
    )
    yield counter(
        "raft_proposals_total",
        "Batches of writes that this node has appended to the Raft log.",
        raft["proposals"],
    )
    yield counter(
        "raft_proposals_refused_total",
        "Batches of writes that could not be appended to the Raft log, for example during a leader change.",
        raft["proposals_refused"],
    )
    yield gauge(
        "raft_proposals_pending_bytes",
        "Size of the writes that wait to be committed.",
        raft["in_flight_bytes"],
    )
    if raft["standby_lag_ms"] is not None:
        what = "Age of the oldest acknowledged write that may be missing on this node (standby only)."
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
        "Log entries that a follower has not written to disk yet (leader only).",
        "peer",
        lag,
    )
    silent = {each["id"]: each["lag_ms"] / 1000 for each in others if each["lag_ms"] is not None}
    yield labelled(
        GaugeMetricFamily,
        "follower_last_contact_seconds",
        "Time since the last message from a follower (leader only).",
        "peer",
        silent,
    )


def _commands(stats: Stats) -> Iterator[Metric]:
    yield counter(
        "commands_processed_total", "Commands received from clients.", stats["commands"]["processed"]
    )
    yield from _by_command(stats["calls"])
    errors: Counter[str] = Counter()
    for code, count in stats["errors"].items():
        errors[code if code in ERROR_CODES else "other"] += count
    yield labelled(
        CounterMetricFamily,
        "error_replies_total",
        "Error replies, by error code. Unusual codes, such as those of scripts, count as `other`.",
        "code",
        errors,
    )
    network = stats["network"]
    yield counter("network_received_bytes_total", "Bytes received from clients.", network["in"])
    yield counter("network_sent_bytes_total", "Bytes sent to clients.", network["out"])


def _by_command(calls: Stats) -> Iterator[Metric]:
    outcomes = CounterMetricFamily(
        "ironkv_commands_total",
        "Calls by command and outcome: ok, failed (error reply) or rejected (not run). The internal "
        "IRONKV commands are left out.",
        labels=["command", "outcome"],
    )
    seconds = HistogramMetricFamily(
        "ironkv_command_duration_seconds",
        "Execution time of a command, without the wait for the disk or for other nodes.",
        labels=["command"],
    )
    shared = CounterMetricFamily(
        "ironkv_commands_timed_in_batch_total",
        "Calls of fast commands that were timed as a group. Each is recorded with the group's average time.",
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
    yield gauge("clients_limit", "Value of maxclients.", clients["most"])
    yield gauge(
        "clients_blocked",
        "Clients in a blocking command such as BLPOP, or held by CLIENT PAUSE.",
        clients["blocked"],
    )
    yield gauge("clients_subscribed", "Clients with a Pub/Sub subscription.", clients["subscribed"])
    yield counter("connections_received_total", "Connections accepted.", clients["received"])
    yield counter(
        "connections_rejected_total", "Connections refused because of maxclients.", clients["rejected"]
    )
    yield counter(
        "internal_errors_total",
        "Requests and background tasks that failed because memory ran out, or because of a bug.",
        stats["obstacles"],
    )
    yield labelled(
        CounterMetricFamily,
        "client_wait_seconds_total",
        "Time for which the node has held back writes until a snapshot frees disk space (write_pacing), or "
        "publishers until other nodes take their messages (publisher_throttle).",
        "reason",
        stats["waited"],
    )
    yield from _limits(stats["limited"])
    yield from _forwarded(stats["relayed"])


def _limits(limited: Stats) -> Iterator[Metric]:
    refused = "Requests refused by the rate limit of an address or a user."
    yield labelled(CounterMetricFamily, "rate_limited_requests_total", refused, "by", limited["commands"])
    yield counter("rate_limited_bytes_total", "Bytes of requests refused by a rate limit.", limited["bytes"])
    yield gauge(
        "rate_limit_tracked_sources",
        "Client addresses and users that the rate limiter is tracking.",
        limited["known"],
    )
    allowed = GaugeMetricFamily(
        "ironkv_rate_limit_per_second",
        "Configured rate limit of an address or a user; 0 means no limit.",
        labels=["by", "unit"],
    )
    for by in ("address", "user"):
        for unit in ("commands", "bytes"):
            allowed.add_metric([by, unit], limited["rates"][f"{by}_{unit}"])
    yield allowed


def _forwarded(forwarded: Stats) -> Iterator[Metric]:
    yield gauge(
        "forwarding_clients",
        "Clients whose requests this follower forwards to the leader.",
        forwarded["sessions"],
    )
    yield gauge(
        "forwarding_remote_clients",
        "Clients of other nodes whose requests are forwarded to this node.",
        forwarded["sessions_here"],
    )
    yield gauge(
        "forwarding_clients_waiting",
        "Clients whose requests wait because this node knows no leader.",
        forwarded["waiting"],
    )
    yield counter(
        "forwarding_requests_total",
        "Requests that this node has forwarded to a leader.",
        forwarded["requests"],
    )
    yield counter(
        "forwarding_unknown_writes_total",
        "Forwarded writes that got the error UNKNOWN, and may or may not have been applied.",
        forwarded["unknown"],
    )


def _keyspace(stats: Stats) -> Iterator[Metric]:
    by_db = {str(each["db"]): each for each in stats["keys"]}
    keys = {db: each["keys"] for db, each in by_db.items()}
    expires = {db: each["expires"] for db, each in by_db.items()}
    yield labelled(GaugeMetricFamily, "keys", "Keys in each database.", "db", keys)
    yield labelled(GaugeMetricFamily, "keys_expiring", "Keys with a TTL.", "db", expires)
    yield gauge(
        "cluster_time_ahead_seconds",
        "How far the cluster clock, which expires keys, is ahead of most nodes' clocks; 0 on a follower.",
        stats["time_ahead_s"],
    )
    yield counter("expired_keys_total", "Keys deleted because their TTL ran out.", stats["expired"])
    yield counter("evicted_keys_total", "Keys evicted because of maxmemory.", stats["evicted"])
    yield counter(
        "unpacking_seconds_total",
        "CPU time for unpacking compressed collections, and for compressing them again. If it keeps rising, "
        "the collections in use do not fit into memory unpacked.",
        stats["unpacking_s"],
    )


def _journal(stats: Stats) -> Iterator[Metric]:
    journal = stats["journal"]
    snapshot = stats["snapshot"]
    yield gauge("journal_bytes", "Size of the journal, which is the Raft log on disk.", journal["bytes_used"])
    yield gauge(
        "journal_free_bytes", "Space inside the journal's file that can be reused.", journal["bytes_free"]
    )
    yield gauge(
        "journal_limit_bytes", "Maximum size of the journal (journal.map_size).", journal["bytes_mapped"]
    )
    yield gauge("journal_first_index", "Index of the oldest entry in the journal.", journal["first_index"])
    yield gauge(
        "journal_disk_full",
        "1 while a write to the journal waits for free disk space.",
        snapshot["journal_waits"],
    )
    refused = bool(snapshot["lacking"] or stats["memory"]["full"])
    yield gauge(
        "writes_refused",
        "1 while the node refuses commands that add data, because memory or disk is full.",
        refused,
    )


def _snapshots(stats: Stats) -> Iterator[Metric]:
    snapshot = stats["snapshot"]
    yield gauge(
        "snapshot_index", "Index of the last log entry that the newest snapshot includes.", snapshot["index"]
    )
    yield gauge("snapshot_bytes", "Size of the snapshots on disk.", snapshot["bytes_used"])
    yield gauge("snapshot_in_progress", "1 while the node takes a snapshot.", snapshot["in_progress"])
    yield gauge("snapshot_failed", "1 if the last snapshot failed.", bool(snapshot["error"]))
    yield gauge(
        "snapshot_last_duration_seconds", "Duration of the last snapshot.", snapshot["last_took_ms"] / 1000
    )
    yield gauge(
        "snapshot_last_written_bytes", "Bytes written by the last snapshot.", snapshot["last_bytes_written"]
    )
    yield gauge("snapshot_timestamp_seconds", "Unix time of the last snapshot.", snapshot["saved_s"])
    yield gauge(
        "changes_since_last_snapshot", "Changes of keys since the last snapshot.", snapshot["changes_since"]
    )
    yield gauge(
        "last_backup_timestamp_seconds",
        "Unix time of the last backup from any node of the cluster; 0 if none is known.",
        stats["last_backup_s"],
    )
    yield gauge(
        "scrub_timestamp_seconds",
        "Unix time at which the node last checked all its files for corruption.",
        snapshot["scrubbed_s"],
    )
    yield counter(
        "corruptions_found_total",
        "Times that corruption was found in the journal or a snapshot.",
        snapshot["damage_count"],
    )
    yield gauge(
        "corruption_unrepaired", "1 while a corrupt file has not been repaired yet.", snapshot["is_damaged"]
    )
    yield gauge(
        "replicas_differing",
        "Nodes whose data was found to differ from that of the other nodes (leader only).",
        snapshot["differing"],
    )
    yield counter(
        "replica_differences_total",
        "Times that a comparison found different data on the nodes.",
        snapshot["differences"],
    )
    yield gauge(
        "replicas_equal_index",
        "Index of the newest entry at which a comparison found the same data on all voting nodes.",
        snapshot["equal_index"],
    )
    yield counter(
        "script_replay_failures_total",
        "Writes of scripts that were committed, but failed when this node applied them.",
        snapshot["failed_effects"],
    )
    yield gauge(
        "replica_suspect",
        "1 while this node serves no keys, because its data may differ from that of the others.",
        snapshot["suspect"],
    )
    yield gauge(
        "resync_in_progress",
        "1 while the node replaces its differing data with a copy from another node.",
        snapshot["refetching"],
    )


def _times(stats: Stats) -> Iterator[Metric]:
    seen = stats["histograms"]
    yield _histogram(
        "commit_duration_seconds",
        "Time to replicate and commit a batch of writes (leader only).",
        seen["commit_us"],
    )
    yield _histogram(
        "apply_duration_seconds",
        "Time that one event loop iteration spends applying committed entries.",
        seen["apply_us"],
    )
    yield _histogram(
        "journal_write_duration_seconds", "Time of a journal write, including fsync.", seen["journal_us"]
    )
    yield _histogram(
        "event_loop_lag_seconds",
        "Time by which a timer fires late, because the event loop is busy or blocked.",
        seen["loop_late_us"],
    )
    yield _histogram(
        "batch_commands",
        "Number of write commands that share one log entry.",
        seen["batch_commands"],
        1,
        COUNT_DOUBLINGS,
    )
