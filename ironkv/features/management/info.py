"""INFO, TIME and LOLWUT: the state of this node.

INFO has Redis's field names. A field without a meaning in IronKV is left out.
"""

import os
import platform
import resource
import struct
from pathlib import Path
from typing import Final

from ironkv import version
from ironkv.config.validation import PREVIOUS_SECRETS
from ironkv.features.management.host_info import fingerprint, host_info
from ironkv.hooks.registry import MODULES
from ironkv.interruption import interruptible
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import Reply, Verbatim
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.admin.modules import REDIS_MODULES
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.command_info import listed
from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.commands.table import Args, every

DAY_S: Final = 86_400
TITLES: Final = (
    "Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "CPU", "Modules", "Commandstats",
    "Errorstats", "Latencystats", "Cluster", "Raft",
    *sorted(title for module in MODULES for title in module.info_sections),
    "Host", "Health", "Keyspace",
)  # fmt: skip
_LONG_TITLES: Final = sorted(title for module in MODULES for title in module.long_info_sections)
SECTIONS: Final = {title.lower(): title for title in (*TITLES, *_LONG_TITLES)}
"""Titles of the sections by name, in the order in which INFO always returns them."""
EVERY: Final = frozenset(title.lower() for title in TITLES)
"""Sections of INFO everything."""
DEFAULT: Final = EVERY - {"commandstats", "latencystats", "host", "health"}
"""Sections of INFO without arguments."""
_GROUPS: Final = {
    "default": DEFAULT,
    "all": EVERY,
    "everything": EVERY,
    "module_list": frozenset({"modules"}),
}


class Info(Feature):
    """INFO, with the fields that belong to no other feature. Others add theirs with `reports`."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._started_ms = self.group.scheduler.monotonic_ms()
        self.version = version.full_version()
        """Version of IronKV, not of Redis."""

    @property
    def uptime_s(self) -> int:
        return int((self.group.scheduler.monotonic_ms() - self._started_ms) / 1000)

    def fields(self, section: str) -> Fields:
        """Yield the fields of a section, from all features."""
        for source in self.server.info.get(section, ()):
            yield from source()

    @serves("COMMAND|LIST")
    @interruptible
    def command_list(self, client: Client, args: Args) -> Reply:
        """COMMAND LIST [FILTERBY MODULE module-name | ACLCAT category | PATTERN pattern]."""
        return listed(args)

    @serves("INFO")
    @interruptible
    def info(self, client: Client, args: Args) -> Reply:
        """Return some or all sections: INFO [section [section ...]].

        `default`, `all` and `everything` name sets of sections. Unknown names are ignored.
        """
        wanted = set(DEFAULT if len(args) == 1 else ())
        for arg in args[1:]:
            name = decode_text(arg).lower()
            wanted |= _GROUPS.get(name, {name})
        sections = [self._text_of(name) for name in SECTIONS if name in wanted]
        return Verbatim("\r\n".join(sections).encode("utf-8", "surrogateescape"))

    def _text_of(self, section: str) -> str:
        lines = "".join([f"{name}:{value}\r\n" for name, value in self.fields(section)])
        return f"# {SECTIONS[section]}\r\n{lines}"

    @serves("TIME")
    def time(self, client: Client, args: Args) -> Reply:
        """Return the Unix time in seconds, and the microseconds of the current second."""
        seconds, microseconds = divmod(self.group.clock_us(), 1_000_000)
        return [b"%d" % seconds, b"%d" % microseconds]

    @serves("LOLWUT")
    def lolwut(self, client: Client, args: Args) -> Reply:
        """Return the version: LOLWUT [VERSION version]."""
        if len(args) > 2 and args[1].upper() == b"VERSION":
            integer(args[2])  # checked as in Redis, then ignored
        return Verbatim(f"IronKV ver. {self.version}, as Redis ver. {REDIS_VERSION}\n".encode())

    # -- sections

    @reports("server")
    def _server(self) -> Fields:
        uptime_s = self.uptime_s
        system = platform.uname()
        yield "redis_version", REDIS_VERSION
        yield "ironkv_version", self.version
        yield "ironkv_node_id", self.settings.node.id
        yield "redis_mode", "cluster" if self.settings.redirects else "standalone"
        yield "os", f"{system.system} {system.release} {system.machine}"
        yield "arch_bits", 8 * struct.calcsize("P")
        yield "monotonic_clock", "POSIX clock_gettime"
        yield "process_id", os.getpid()
        yield "run_id", self.server.run_id
        yield "tcp_port", self.settings.server.port
        yield "server_time_usec", self.group.clock_us()
        yield "uptime_in_seconds", uptime_s
        yield "uptime_in_days", uptime_s // DAY_S
        yield "config_file", self.settings.config_file

    @reports("modules")
    def _modules(self) -> Fields:
        for name, number in REDIS_MODULES.items():
            yield "module", f"name={name},ver={number},api=1,filters=0,usedby=[],using=[],options=[]"

    @reports("clients")
    def _clients(self) -> Fields:
        clients = self.server.clients.by_id.values()
        yield "connected_clients", len(clients)
        yield "maxclients", self.settings.limits.maxclients
        yield "blocked_clients", sum([each.blocked for each in clients if each.waits_for is not None])

    @reports("stats")
    def _stats(self) -> Fields:
        statistics = self.server.statistics
        per_second, bytes_in, bytes_out = statistics.rates()
        yield "total_connections_received", statistics.connections_received
        yield "total_commands_processed", statistics.commands_processed
        yield "instantaneous_ops_per_sec", round(per_second)
        yield "total_net_input_bytes", statistics.bytes_in
        yield "total_net_output_bytes", statistics.bytes_out
        yield "instantaneous_input_kbps", f"{bytes_in / 1024:.2f}"
        yield "instantaneous_output_kbps", f"{bytes_out / 1024:.2f}"
        yield "rejected_connections", statistics.connections_rejected
        yield "expired_keys", self.keyspace.counters.expired
        yield "expired_subkeys", self.keyspace.counters.expired_fields
        yield "evicted_keys", self.keyspace.counters.evicted
        yield "client_query_buffer_limit_disconnections", statistics.query_buffer_disconnections
        yield "keyspace_hits", self.keyspace.counters.hits
        yield "keyspace_misses", self.keyspace.counters.misses
        yield "total_forks", 0
        yield "latest_fork_usec", 0
        yield "total_error_replies", sum(statistics.errors.values())
        internal_errors = self.group.scheduler.internal_errors
        yield "ironkv_total_obstacles", internal_errors.count
        yield "ironkv_obstacles", internal_errors.first

    @reports("cpu")
    def _cpu(self) -> Fields:
        whole = resource.getrusage(resource.RUSAGE_SELF)
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        yield "used_cpu_sys", f"{whole.ru_stime:.6f}"
        yield "used_cpu_user", f"{whole.ru_utime:.6f}"
        yield "used_cpu_sys_children", f"{children.ru_stime:.6f}"
        yield "used_cpu_user_children", f"{children.ru_utime:.6f}"

    @reports("commandstats")
    def _commandstats(self) -> Fields:
        """Yield calls and times by command. The times exclude waiting for the log or the disk."""
        for command in every():
            usage = command.usage
            calls = usage.count - usage.unfinished
            if calls or usage.rejected or usage.failed:
                us = usage.ns // 1000
                yield (
                    f"cmdstat_{command.lower_name}",
                    f"calls={calls},usec={us},usec_per_call={usage.ns / 1000 / max(calls, 1):.2f},"
                    f"rejected_calls={usage.rejected},failed_calls={usage.failed}",
                )

    @reports("latencystats")
    def _latencystats(self) -> Fields:
        """Yield latency percentiles by command, to within a quarter."""
        for command in every():
            if command.usage.counts:
                shown = ",".join(
                    f"p{percent}={command.usage.percentile(percent):.3f}" for percent in (50, 99, 99.9)
                )
                yield f"latency_percentiles_usec_{command.lower_name}", shown

    @reports("errorstats")
    def _errorstats(self) -> Fields:
        for code, count in sorted(self.server.statistics.errors.items()):
            yield f"errorstat_{code}", f"count={count}"

    @reports("host")
    def _host(self) -> Fields:
        """Yield what the machine provides to this process; `ironkv doctor` reads it."""
        group = self.group
        settings = self.settings
        persistence = group.persistence
        facts = {
            **host_info(Path(settings.node.data_dir)),
            "data_in_place": int(persistence.is_in_place()),
            "stalled_percent": round(100 * group.stall_meter.share) if group.stall_meter.is_stalled else 0,
            "disk_reserve": persistence.disk.space.reserve,
            "cluster_secret": fingerprint(group.links.identity.saved_secret),
            "decoded_cluster_secret": fingerprint(group.links.identity.secret),
            "http_token": fingerprint(settings.http.token.encode("utf-8", "surrogateescape")),
            "previous_cluster_secret": fingerprint(group.links.identity.previous_secret),
            "previous_http_token": fingerprint(
                settings.http.previous_token.encode("utf-8", "surrogateescape")
            ),
            "previous_settings": ",".join(name for name in PREVIOUS_SECRETS if settings.value(name)),
        }
        for name, value in facts.items():
            yield f"host_{name}", value

    @reports("keyspace")
    def _keyspace(self) -> Fields:
        now_ms = self.group.clock_us() // 1000
        for database in self.keyspace.used():
            count = database.key_count()
            if count:
                expires = database.deadline_count()
                left_ms = database.average_left_ms(now_ms)
                hashes = len(database.field_deadlines.by_name)
                stats = f"keys={count},expires={expires},avg_ttl={left_ms},subexpiry={hashes}"
                yield f"db{database.index}", stats
