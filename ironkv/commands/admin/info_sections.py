"""The sections of INFO, with Redis's field names. A field without a meaning in IronKV is left out."""

from __future__ import annotations

import os
import platform
import resource
import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, TypeAlias

from ironkv.commands.acl.permissions import Reason
from ironkv.commands.admin.process_memory import process_memory
from ironkv.commands.client.connection import REDIS_VERSION, leads
from ironkv.commands.scripting.refused_scripts import refused
from ironkv.commands.session import NodeView
from ironkv.commands.subscriptions import Kind
from ironkv.commands.table import every

Fields: TypeAlias = Iterator[tuple[str, object]]
Section: TypeAlias = Callable[[NodeView], Fields]

DAY_S: Final = 86_400
_UNITS: Final = ((1 << 40, "T"), (1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K"))


def human(size: int) -> str:
    """Format bytes as Redis abbreviates them (bytesToHuman): `1.20M`."""
    for unit, letter in _UNITS:
        if size >= unit:
            return f"{size / unit:.2f}{letter}"
    return f"{size}B"


def _sized(name: str, size: int) -> Fields:
    yield name, size
    yield f"{name}_human", human(size)


def server(node: NodeView) -> Fields:
    uptime_s, system = node.uptime_s(), platform.uname()
    yield "redis_version", REDIS_VERSION
    yield "ironkv_version", node.version
    yield "ironkv_node_id", node.settings.node.id
    yield "redis_mode", "cluster" if node.settings.redirects else "standalone"
    yield "os", f"{system.system} {system.release} {system.machine}"
    yield "arch_bits", 8 * struct.calcsize("P")
    yield "monotonic_clock", "POSIX clock_gettime"
    yield "process_id", os.getpid()
    yield "run_id", node.run_id
    yield "tcp_port", node.settings.server.port
    yield "server_time_usec", node.clock_us()
    yield "uptime_in_seconds", uptime_s
    yield "uptime_in_days", uptime_s // DAY_S
    yield "config_file", node.config_file


def clients(node: NodeView) -> Fields:
    yield "connected_clients", len(node.sessions)
    yield "maxclients", node.settings.limits.maxclients
    yield "blocked_clients", sum(session.blocked for session in node.sessions.values())
    yield "tracking_clients", node.tracking_totals()[0]
    yield "pubsub_clients", sum(session.subscriptions is not None for session in node.sessions.values())
    keys, keys_until_gone = node.blocking_keys()
    yield "total_blocking_keys", keys
    yield "total_blocking_keys_on_nokey", keys_until_gone


def memory(node: NodeView) -> Fields:
    """Yield the memory fields.

    As in Redis, `used_memory` is what the allocators have handed out. The resident size includes free pages.
    """
    (used, buffers), resident = node.used_memory(), process_memory.resident_bytes()
    peak = max(used, process_memory.peak)
    yield from _sized("used_memory", used)
    yield from _sized("used_memory_rss", resident)
    yield "mem_fragmentation_ratio", f"{resident / max(used, 1):.2f}"
    yield from _sized("used_memory_peak", peak)
    yield "used_memory_peak_perc", f"{100 * used / peak:.2f}%"
    yield from _sized("total_system_memory", _pages("SC_PHYS_PAGES"))
    yield from _sized("maxmemory", node.settings.limits.maxmemory)
    yield "maxmemory_policy", node.settings.limits.maxmemory_policy
    yield "mem_not_counted_for_evict", buffers
    yield "lazyfree_pending_objects", node.keyspace.cleared_keys()
    yield "lazyfreed_objects", node.keyspace.swept
    scripts, libraries = node.keyspace.scripts, node.keyspace.libraries
    of_scripts = sum(map(len, scripts.values()))
    of_libraries = sum(len(library.text) for library in libraries)
    yield "used_memory_scripts_eval", of_scripts
    yield "number_of_cached_scripts", len(scripts)
    yield "ironkv_refused_scripts", len(refused(node.keyspace))
    yield "number_of_functions", libraries.functions
    yield "number_of_libraries", len(libraries)
    yield "used_memory_functions", of_libraries
    yield from _sized("used_memory_scripts", of_scripts + of_libraries)


def _pages(name: str) -> int:
    return os.sysconf(name) * os.sysconf("SC_PAGE_SIZE")


def persistence(node: NodeView) -> Fields:
    """Yield the persistence fields. The journal takes the place of Redis's append-only file."""
    journal, snapshot = node.journal_view(), node.snapshot_view()
    yield "loading", int(node.loading or snapshot["suspect"])
    yield "async_loading", 0
    if node.loading:
        yield from _progress(node)
    yield "rdb_changes_since_last_save", snapshot["changes_since"]
    yield "rdb_bgsave_in_progress", int(snapshot["in_progress"])
    yield "rdb_last_save_time", snapshot["last_save_s"]
    yield "rdb_last_bgsave_status", "err" if snapshot["error"] else "ok"
    yield "rdb_last_bgsave_time_sec", snapshot["last_took_ms"] // 1000 if snapshot["index"] else -1
    yield "rdb_current_bgsave_time_sec", -1
    yield "aof_enabled", 1
    yield "aof_rewrite_in_progress", 0
    yield "aof_rewrite_scheduled", 0
    yield "aof_last_write_status", "err" if snapshot["journal_waits"] else "ok"
    full = "maxmemory is reached" if node.memory_full else "no"
    yield "ironkv_writes_refused", snapshot["lacking"] or full
    yield "aof_current_size", journal["bytes_used"]
    yield "ironkv_journal_first_index", journal["first_index"]
    yield "ironkv_journal_last_index", journal["last_index"]
    yield "ironkv_journal_bytes_mapped", journal["bytes_mapped"]
    yield "ironkv_journal_writes", journal["writes"]
    yield "ironkv_journal_last_write_ms", journal["last_write_ms"]
    yield "ironkv_snapshot_index", snapshot["index"]
    yield "ironkv_snapshot_bytes", snapshot["bytes_used"]
    yield "ironkv_snapshot_bytes_free", snapshot["bytes_free"]
    yield "ironkv_snapshot_last_took_ms", snapshot["last_took_ms"]
    yield "ironkv_snapshot_last_bytes_written", snapshot["last_bytes_written"]
    yield "ironkv_snapshot_longest_slice_ms", snapshot["longest_slice_ms"]
    yield "ironkv_replica_difference", snapshot["difference"] or "no"
    yield "ironkv_failed_effects", snapshot["failed_effects"]
    yield "ironkv_replicas_equal_index", snapshot["equal_index"]


def _progress(node: NodeView) -> Fields:
    yield "loading_loaded_perc", f"{100 * node.recovered:.2f}"
    yield "loading_eta_seconds", loading_left_s(node)


def loading_left_s(node: NodeView) -> int:
    """Return the expected seconds until the node has loaded its state, at least 1."""
    done = node.recovered
    return max(1, round(node.recovery_s * (1 - done) / done)) if done else 1


def stats(node: NodeView) -> Fields:
    per_second, bytes_in, bytes_out = node.rates()
    yield "total_connections_received", node.connections_received
    yield "total_commands_processed", node.commands_processed
    yield "instantaneous_ops_per_sec", round(per_second)
    yield "total_net_input_bytes", node.bytes_in
    yield "total_net_output_bytes", node.bytes_out
    yield "instantaneous_input_kbps", f"{bytes_in / 1024:.2f}"
    yield "instantaneous_output_kbps", f"{bytes_out / 1024:.2f}"
    yield "rejected_connections", node.connections_rejected
    yield "ironkv_limited_commands", node.limited_commands
    denied = node.accounts.log.denied
    yield "acl_access_denied_auth", denied[Reason.AUTH]
    yield "acl_access_denied_cmd", denied[Reason.COMMAND]
    yield "acl_access_denied_key", denied[Reason.KEY]
    yield "acl_access_denied_channel", denied[Reason.CHANNEL]
    yield "expired_keys", node.keyspace.expired
    yield "expired_subkeys", node.keyspace.expired_fields
    yield "evicted_keys", node.keyspace.evicted
    yield "evicted_clients", node.clients_evicted
    yield "client_query_buffer_limit_disconnections", node.query_buffer_disconnections
    yield "keyspace_hits", node.keyspace.hits
    yield "keyspace_misses", node.keyspace.misses
    audience = node.pubsub.audience
    yield "pubsub_channels", len(audience(Kind.CHANNEL))
    yield "pubsub_patterns", len(audience(Kind.PATTERN))
    yield "pubsubshard_channels", len(audience(Kind.SHARD))
    _, tracked_keys, items, prefixes = node.tracking_totals()
    yield "tracking_total_keys", tracked_keys
    yield "tracking_total_items", items
    yield "tracking_total_prefixes", prefixes
    yield "total_forks", 0
    yield "latest_fork_usec", 0
    yield "total_error_replies", sum(node.errors.values())


# -- replication, in Redis's terms and in Raft's


def replicas(node: NodeView) -> list[dict[str, Any]]:
    """Return the other nodes, as the leader knows them."""
    me = node.settings.node.id
    return [member for member in node.raft_view()["nodes"] if member["id"] != me]


def master_link(node: NodeView) -> tuple[str, int, bool]:
    """Return the leader's host and port, and whether this node has a connection to it.

    Without a known leader, the host is empty and the port is 0.
    """
    raft = node.raft_view()
    host, port = raft["leader_address"] or ("", 0)
    return host, port, any(member["id"] == raft["leader"] and member["online"] for member in raft["nodes"])


def replication(node: NodeView) -> Fields:
    """Yield the replication fields. Offsets are indices of log entries."""
    raft = node.raft_view()
    if leads(node):
        yield "role", "master"
        online = [member for member in replicas(node) if member["online"]]
        yield "connected_slaves", len(online)
        for place, member in enumerate(online):
            yield f"slave{place}", _slave(member)
    else:
        yield from _as_follower(node, raft)
    yield "master_failover_state", "failover-in-progress" if node.transferring else "no-failover"
    yield "master_repl_offset", raft["last_index"]


def _slave(member: dict[str, Any]) -> str:
    lag_s = int((member["lag_ms"] or 0) / 1000)
    return f"ip={member['host']},port={member['port']},state=online,offset={member['match'] or 0},lag={lag_s}"


def _as_follower(node: NodeView, raft: Any) -> Fields:
    host, port, up = master_link(node)
    yield "role", "slave"
    yield "master_host", host
    yield "master_port", port
    yield "master_link_status", "up" if up else "down"
    yield "master_sync_in_progress", 0
    yield "slave_read_repl_offset", raft["last_index"]
    yield "slave_repl_offset", raft["applied"]
    yield "slave_read_only", 1
    yield "connected_slaves", 0


def cpu(node: NodeView) -> Fields:
    whole, children = resource.getrusage(resource.RUSAGE_SELF), resource.getrusage(resource.RUSAGE_CHILDREN)
    yield "used_cpu_sys", f"{whole.ru_stime:.6f}"
    yield "used_cpu_user", f"{whole.ru_utime:.6f}"
    yield "used_cpu_sys_children", f"{children.ru_stime:.6f}"
    yield "used_cpu_user_children", f"{children.ru_utime:.6f}"


def modules(node: NodeView) -> Fields:
    yield from ()


def commandstats(node: NodeView) -> Fields:
    """Yield calls and times by command. The times exclude waiting for the log or the disk."""
    for row in every():
        usage = row.usage
        calls = usage.count - usage.unfinished
        if calls or usage.rejected or usage.failed:
            us = usage.ns // 1000
            yield (
                f"cmdstat_{row.lower_name}",
                f"calls={calls},usec={us},usec_per_call={usage.ns / 1000 / max(calls, 1):.2f},"
                f"rejected_calls={usage.rejected},failed_calls={usage.failed}",
            )


def latencystats(node: NodeView) -> Fields:
    """Yield latency percentiles by command, to within a quarter."""
    for row in every():
        if row.usage.counts:
            shown = ",".join(f"p{percent}={row.usage.percentile(percent):.3f}" for percent in (50, 99, 99.9))
            yield f"latency_percentiles_usec_{row.lower_name}", shown


def errorstats(node: NodeView) -> Fields:
    for code, count in sorted(node.errors.items()):
        yield f"errorstat_{code}", f"count={count}"


def cluster(node: NodeView) -> Fields:
    yield "cluster_enabled", int(node.settings.redirects)


def raft(node: NodeView) -> Fields:
    view = node.raft_view()
    yield "raft_role", view["role"]
    yield "raft_term", view["term"]
    yield "raft_fresh", int(view["fresh"])
    yield "raft_member", int(view["member"])
    yield "raft_feature_level", view["feature_level"]
    yield "raft_cluster_id", f"{view['cluster_id']:x}"
    yield "raft_leader", view["leader"] or ""
    yield "raft_commit_index", view["commit"]
    yield "raft_applied_index", view["applied"]
    yield "raft_last_index", view["last_index"]
    yield "raft_nodes", len(view["nodes"])
    for place, member in enumerate(view["nodes"]):
        yield f"raft_node{place}", _member(member)


def _member(member: dict[str, Any]) -> str:
    known = {
        "id": member["id"],
        "host": member["host"],
        "port": member["port"],
        "role": member["role"],
        "state": "online" if member["online"] else "offline",
        "match": member["match"],
        "lag_ms": member["lag_ms"],
    }
    return ",".join(f"{name}={value}" for name, value in known.items() if value is not None)


def migration(node: NodeView) -> Fields:
    """Yield the state of a migration from Redis. Only the leader knows its progress."""
    state = node.keyspace.migration
    if state is None:
        yield "migration_state", "none"
        return
    yield "migration_state", state.phase.name.lower()
    yield "migration_source", state.address
    yield "migration_user", state.user
    yield "migration_tls", int(state.tls)
    yield "migration_error", " ".join(state.error.split())
    yield "migration_replid", state.replid
    yield "migration_keys", state.keys
    progress = node.migration_view()
    yield "migration_offset", progress.get("offset", state.offset)
    if progress:
        yield "migration_link", progress["link"]
        yield "migration_trouble", " ".join(progress["trouble"].split())
        yield "migration_bytes", progress["bytes"]
        yield "migration_total_bytes", progress["total_bytes"]
        yield "migration_total_keys", progress["total_keys"]
        yield "migration_keys_per_second", round(progress["keys_per_second"])
        yield "migration_lag_seconds", f"{progress['lag_s']:.3f}"
        yield "migration_seconds_left", -1 if progress["left_s"] is None else round(progress["left_s"])


def host(node: NodeView) -> Fields:
    """Yield what the machine provides to this process; `ironkv doctor` reads it."""
    for name, value in node.host_view().items():
        yield f"host_{name}", value


def keyspace(node: NodeView) -> Fields:
    now_ms = node.clock_us() // 1000
    for database in node.keyspace.used():
        count = len(database)
        if count:
            expires, left_ms = database.deadline_count(), database.average_left_ms(now_ms)
            hashes = len(database.field_deadlines.by_name)
            stats = f"keys={count},expires={expires},avg_ttl={left_ms},subexpiry={hashes}"
            yield f"db{database.index}", stats


SECTIONS: Final[dict[str, tuple[str, Section]]] = {
    "server": ("Server", server),
    "clients": ("Clients", clients),
    "memory": ("Memory", memory),
    "persistence": ("Persistence", persistence),
    "stats": ("Stats", stats),
    "replication": ("Replication", replication),
    "cpu": ("CPU", cpu),
    "modules": ("Modules", modules),
    "commandstats": ("Commandstats", commandstats),
    "errorstats": ("Errorstats", errorstats),
    "latencystats": ("Latencystats", latencystats),
    "cluster": ("Cluster", cluster),
    "raft": ("Raft", raft),
    "migration": ("Migration", migration),
    "host": ("Host", host),
    "keyspace": ("Keyspace", keyspace),
}
"""Sections by name, in the order in which INFO always returns them."""
LONG: Final = frozenset({"commandstats", "latencystats", "host"})
"""Sections that INFO without arguments leaves out."""


def written(names: set[str], node: NodeView) -> bytes:
    """Return the text of these sections."""
    sections = [_written(*SECTIONS[name], node) for name in SECTIONS if name in names]
    return "\r\n".join(sections).encode("utf-8", "surrogateescape")


def _written(title: str, section: Section, node: NodeView) -> str:
    return f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in section(node))
