"""Settings: their types, limits, defaults and sources.

Sources, the strongest first: command-line flags; the environment (`IRONKV_SECTION_KEY`, and `IRONKV_LOG` for
log.level); the file given by `--config`; the defaults below, which `config/default.toml` lists. An invalid
setting is rejected before the node opens anything. The message names the key, the value, its source and the
allowed values.

A setting is called `section.key` here and in messages.
"""

from __future__ import annotations

import argparse
import contextlib
import difflib
import json
import pathlib
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Any, Final, Literal, NoReturn

import msgspec
from msgspec import Meta, Struct, field

from ironkv import __version__
from ironkv.config.validation import (
    DEFAULT,
    IS_SIZE,
    WORDS,
    Layer,
    Path,
    Problem,
    Tree,
    Validator,
    constraint,
    dotted,
    either,
    fields,
    keys,
    value_at,
)
from ironkv.errors import IronKVError
from ironkv.exit_status import flags_among
from ironkv.system.cgroups import default_maxmemory
from ironkv.system.tls import is_loopback


class ConfigError(IronKVError):
    """Invalid settings. The message has one line for each."""


HTTP_ABOVE: Final = 2000
"""Offset of the default HTTP port from the client port: 8379 for 6379."""

Size = Annotated[int, IS_SIZE]
Natural = Annotated[int, Meta(ge=0, le=2**31 - 1)]
Port = Annotated[int, Meta(ge=1, le=65535)]
Text = Annotated[str, Meta(min_length=1, description="a non-empty string")]
Name = Annotated[
    str,
    Meta(
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$",
        description="1 to 64 letters, digits, `.`, `_` or `-`, beginning with a letter or digit",
    ),
]
EvictionPolicy = Literal[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "volatile-lrm",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "allkeys-lrm",
    "noeviction",
]
_DATABASE_POLICY: Final = r"([0-9]|1[0-5]) +((allkeys|volatile)-(lru|lrm|lfu|random)|volatile-ttl|noeviction)"


# -- sections


class NodeSection(Struct):
    id: Name = "node1"
    data_dir: Text = "data/node1"
    start_command: str = ""


class ServerSection(Struct):
    bind: Text = "127.0.0.1"
    port: Port = 6379
    on_follower_write: Literal["reject", "readonly", "redirect", "forward"] = "reject"
    on_unknown_outcome: Literal["error", "close"] = "error"
    requirepass: str = ""
    protected_mode: bool = True
    timeout: Natural = 0
    tcp_keepalive: Natural = 300
    notify_keyspace_events: Annotated[
        str,
        Meta(
            pattern=r"^[AKEg$lshzxetdamnoc]*$",
            description="empty or consist of the letters AKEg$lshzxetdamnoc",
        ),
    ] = ""
    enable_debug_command: Literal["no", "local", "yes"] = "no"


class Member(Struct, kw_only=True):
    """An entry of cluster.nodes, which is the same on every node."""

    id: Name
    host: Text = "127.0.0.1"
    port: Port
    cluster_port: Port
    http_port: Port | None = None
    """HTTP port; None: `http_port_of(port)`."""
    announce_host: Text | None = None
    """Address or name that nodes announce to clients; None: `host`."""
    announce_port: Port | None = None
    """Port that nodes announce to clients; None: `port`."""


class ClusterSection(Struct):
    enabled: bool = False
    name: Name = "ironkv"
    port: Port = 6380
    secret: Annotated[
        str,
        Meta(pattern=r"^(.{16,1024})?$", description="empty or a string of 16 to 1024 characters"),
    ] = ""
    secret_file: str = ""
    allow_insecure: bool = False
    compare_every_s: Natural = 300
    nodes: Annotated[list[Member], Meta(description="one [[cluster.nodes]] table per node")] = []
    join: Annotated[
        str,
        Meta(pattern=r"^(.+:[0-9]{1,5})?$", description="HOST:PORT, the client address of a cluster member"),
    ] = ""


class TlsSection(Struct):
    port: Annotated[int, Meta(ge=0, le=65535)] = 0
    cert_file: str = ""
    key_file: str = ""
    ca_cert_file: str = ""
    auth_clients: Literal["no", "optional", "yes"] = "yes"
    min_version: Literal["TLSv1.2", "TLSv1.3"] = "TLSv1.2"
    cluster: bool = False


class RaftSection(Struct):
    heartbeat_ms: Annotated[int, Meta(ge=5, le=10_000)] = 50
    election_timeout_ms: Annotated[int, Meta(ge=20, le=60_000)] = 300
    reads: Literal["auto", "lease", "read_index", "stale"] = "auto"


class LimitsSection(Struct):
    maxclients: Annotated[int, Meta(ge=1, le=1_000_000)] = 10_000
    proto_max_bulk_len: Annotated[Size, Meta(ge=1 << 20, le=512 << 20)] = 512 << 20
    client_query_buffer_limit: Annotated[Size, Meta(ge=1 << 20, le=1 << 30)] = 1 << 30
    client_output_buffer_limit: Annotated[Size, Meta(ge=0, le=1 << 40)] = 0
    pubsub_output_hard: Annotated[Size, Meta(ge=0, le=1 << 40)] = 32 << 20
    pubsub_output_soft: Annotated[Size, Meta(ge=0, le=1 << 40)] = 8 << 20
    pubsub_output_soft_s: Natural = 60
    rate_limit_address_commands: Annotated[int, Meta(ge=0, le=1 << 40)] = 0
    rate_limit_address_bytes: Annotated[Size, Meta(ge=0, le=1 << 50)] = 0
    rate_limit_user_commands: Annotated[int, Meta(ge=0, le=1 << 40)] = 0
    rate_limit_user_bytes: Annotated[Size, Meta(ge=0, le=1 << 50)] = 0
    rate_limit_burst: Annotated[int, Meta(ge=1, le=3600)] = 1
    acllog_max_len: Annotated[int, Meta(ge=0, le=1_000_000)] = 128
    tracking_table_max_keys: Annotated[int, Meta(ge=0, le=1 << 40)] = 1_000_000
    maxmemory: Annotated[Size, Meta(ge=0, le=1 << 50)] = 0
    maxmemory_policy: EvictionPolicy = "noeviction"
    maxmemory_policy_by_db: Annotated[
        str,
        Meta(
            pattern=rf"^({_DATABASE_POLICY}( +{_DATABASE_POLICY})*)?$",
            description='empty or pairs of a database and its policy, such as "3 allkeys-lru 5 noeviction"',
        ),
    ] = ""
    maxmemory_samples: Annotated[int, Meta(ge=1, le=64)] = 5
    maxmemory_clients: Annotated[Size, Meta(ge=0, le=1 << 50)] = 0
    lfu_log_factor: Natural = 10
    lfu_decay_time: Natural = 1
    busy_reply_threshold: Natural = 5_000
    max_write_work_ms: Natural = 10_000
    max_read_work_ms: Natural = 3_000
    max_proposal_bytes: Annotated[Size, Meta(ge=1 << 20, le=1 << 30)] = 64 << 20


class JournalSection(Struct):
    map_size: Annotated[Size, Meta(ge=1 << 20, le=1 << 46)] = 64 << 30


class SnapshotSection(Struct):
    after_journal_bytes: Annotated[Size, Meta(ge=1 << 20, le=1 << 40)] = 128 << 20
    after_entries: Annotated[int, Meta(ge=1_000, le=1 << 40)] = 1_000_000
    after_work_ms: Annotated[int, Meta(ge=100, le=1 << 40)] = 30_000
    interval_s: Natural = 3_600
    retain: Annotated[int, Meta(ge=1, le=16)] = 1
    trailing_log_bytes: Annotated[Size, Meta(ge=0, le=1 << 40)] = 64 << 20
    trailing_log_entries: Annotated[int, Meta(ge=0, le=1 << 40)] = 100_000
    load_index: Annotated[int, Meta(ge=0, le=1 << 62)] = 0
    rdb_format: Literal["redis", "valkey"] = "redis"


class DiskSection(Struct):
    quota: Annotated[Size, Meta(ge=0, le=1 << 50)] = 0
    reserve: Annotated[Size, Meta(ge=0, le=1 << 40)] = 64 << 20


class SlowlogSection(Struct):
    log_slower_than: Annotated[int, Meta(ge=-1, le=2**62)] = 10_000
    max_len: Annotated[int, Meta(ge=0, le=1_000_000)] = 128
    request_larger_than: Annotated[int, Meta(ge=-1, le=2**62)] = 1 << 20
    large_request_max_len: Annotated[int, Meta(ge=0, le=1_000_000)] = 128
    reply_larger_than: Annotated[int, Meta(ge=-1, le=2**62)] = 1 << 20
    large_reply_max_len: Annotated[int, Meta(ge=0, le=1_000_000)] = 128


class LatencySection(Struct):
    monitor_threshold_ms: Natural = 0


class HttpSection(Struct):
    enabled: bool = True
    bind: Text = "127.0.0.1"
    port: Port = 6379 + HTTP_ABOVE
    token: str = ""
    tls: bool = False


class LogSection(Struct):
    level: Literal["debug", "info", "warning", "error"] = "info"
    format: Literal["text", "json"] = "text"


LIVE: Final = frozenset(
    {
        "server.requirepass",
        "server.protected_mode",
        "limits.acllog_max_len",
        "limits.tracking_table_max_keys",
        "limits.rate_limit_address_commands",
        "limits.rate_limit_address_bytes",
        "limits.rate_limit_user_commands",
        "limits.rate_limit_user_bytes",
        "limits.rate_limit_burst",
        "tls.cert_file",
        "tls.key_file",
        "tls.ca_cert_file",
        "tls.auth_clients",
        "tls.min_version",
        "server.timeout",
        "server.tcp_keepalive",
        "server.notify_keyspace_events",
        "limits.maxclients",
        "limits.proto_max_bulk_len",
        "limits.client_query_buffer_limit",
        "limits.client_output_buffer_limit",
        "limits.pubsub_output_hard",
        "limits.pubsub_output_soft",
        "limits.pubsub_output_soft_s",
        "limits.max_proposal_bytes",
        "limits.max_write_work_ms",
        "limits.max_read_work_ms",
        "limits.maxmemory",
        "limits.maxmemory_policy",
        "limits.maxmemory_policy_by_db",
        "limits.maxmemory_samples",
        "limits.maxmemory_clients",
        "limits.lfu_log_factor",
        "limits.lfu_decay_time",
        "log.level",
        "slowlog.log_slower_than",
        "slowlog.max_len",
        "slowlog.request_larger_than",
        "slowlog.large_request_max_len",
        "slowlog.reply_larger_than",
        "slowlog.large_reply_max_len",
        "latency.monitor_threshold_ms",
        "limits.busy_reply_threshold",
        "snapshot.after_journal_bytes",
        "snapshot.after_entries",
        "snapshot.after_work_ms",
        "snapshot.interval_s",
        "snapshot.trailing_log_bytes",
        "snapshot.trailing_log_entries",
        "snapshot.rdb_format",
    }
)
"""Settings that CONFIG SET may change. `NodeView.on_setting` registers the functions that apply a change."""


RENAMED: Final = {
    "snapshot.journal_bytes": "snapshot.after_journal_bytes",
    "snapshot.entries": "snapshot.after_entries",
    "snapshot.every_s": "snapshot.interval_s",
    "snapshot.keep": "snapshot.retain",
    "snapshot.keep_bytes": "snapshot.trailing_log_bytes",
    "snapshot.keep_entries": "snapshot.trailing_log_entries",
    "snapshot.recover": "snapshot.load_index",
}
"""Names in version 0.1 -> current names. Old names still work, with a warning."""
RENAMED_VALUES: Final = {"raft.reads": {"quorum": "read_index", "local": "stale"}}
"""Values in version 0.1 -> current values, by setting. Old values still work, with a warning."""
IGNORED: Final = {"journal.sync": "always"}
"""Removed settings, which had one legal value. They are still accepted with that value, with a warning."""


class Settings(Struct, dict=True):
    """All settings of one node."""

    node: NodeSection = field(default_factory=NodeSection)
    server: ServerSection = field(default_factory=ServerSection)
    cluster: ClusterSection = field(default_factory=ClusterSection)
    tls: TlsSection = field(default_factory=TlsSection)
    raft: RaftSection = field(default_factory=RaftSection)
    limits: LimitsSection = field(default_factory=LimitsSection)
    journal: JournalSection = field(default_factory=JournalSection)
    snapshot: SnapshotSection = field(default_factory=SnapshotSection)
    disk: DiskSection = field(default_factory=DiskSection)
    slowlog: SlowlogSection = field(default_factory=SlowlogSection)
    latency: LatencySection = field(default_factory=LatencySection)
    http: HttpSection = field(default_factory=HttpSection)
    log: LogSection = field(default_factory=LogSection)

    config_file = ""
    """Path given by --config; empty without one."""
    warnings = tuple[str, ...]()
    """One message per outdated name or value."""

    @property
    def redirects(self) -> bool:
        """True if the node presents itself to clients as a node of a Redis Cluster."""
        return self.cluster.enabled and self.server.on_follower_write == "redirect"

    @property
    def forwards(self) -> bool:
        """True if followers forward writes to the leader."""
        return self.cluster.enabled and self.server.on_follower_write == "forward"

    def value(self, key: str) -> Any:
        """Return the value of the setting `section.key`."""
        section, _, name = key.partition(".")
        return getattr(getattr(self, section), name)

    def bounds(self, key: str) -> tuple[int, int]:
        """Return the smallest and the largest value that a number `section.key` can have."""
        section, _, name = key.partition(".")
        kind = fields(fields(Settings)[section].type)[name].type
        return constraint(kind, "ge"), constraint(kind, "le")

    def change(self, changes: Mapping[str, object], source: str = "CONFIG SET") -> None:
        """Change settings at run time: either all of them, or none and raise ConfigError."""
        for key in changes:
            if key not in LIVE:
                raise ConfigError(f"{key}: cannot be changed while the node runs")
        tree = msgspec.to_builtins(self)
        layer = _nest(changes)
        _merge(tree, layer)
        changed = validate(tree, [Layer(layer, dict.fromkeys(changes, source))])
        for key in changes:
            section, _, name = key.partition(".")
            setattr(getattr(self, section), name, changed.value(key))


def _conflicts(settings: Settings) -> Iterator[tuple[Path, str]]:
    """Yield the settings that contradict another one, with their allowed values."""
    raft, cluster = settings.raft, settings.cluster
    if raft.election_timeout_ms < 2 * raft.heartbeat_ms:
        minimum = f"at least {2 * raft.heartbeat_ms}, twice raft.heartbeat_ms ({raft.heartbeat_ms})"
        yield ("raft", "election_timeout_ms"), minimum
    ids = [member.id for member in cluster.nodes]
    for place, member in enumerate(cluster.nodes):
        if member.id in ids[:place]:
            yield ("cluster", "nodes", place, "id"), "an id that no other node has"
    ports: dict[tuple[str, int], str] = {}
    for place, member in enumerate(cluster.nodes):
        for name in ("port", "cluster_port"):
            address = (member.host, getattr(member, name))
            if address in ports:
                yield ("cluster", "nodes", place, name), f"a port that {ports[address]} does not use there"
                break
            ports[address] = member.id
    own = {settings.server.port: "server.port"}
    if cluster.enabled:
        own[cluster.port] = "cluster.port"
    if settings.http.enabled and settings.http.port in own:
        yield ("http", "port"), f"different from {own[settings.http.port]}"
    if cluster.enabled:
        yield from _misfits(settings)


def _misfits(settings: Settings) -> Iterator[tuple[Path, str]]:
    """Yield the contradictions between this node's settings and cluster.nodes, as `_conflicts` does.

    A cluster port that is reachable from other machines without any protection counts as one.
    """
    cluster = settings.cluster
    if not cluster.nodes:
        yield ("cluster", "nodes"), "one [[cluster.nodes]] table per node"
        return
    members = {member.id: member for member in cluster.nodes}
    me = members.get(settings.node.id)
    if me is None:
        yield ("node", "id"), f"an id from cluster.nodes: {either(list(members))}"
        return
    if settings.server.port != me.port:
        yield ("server", "port"), f"{me.port}, the port of {me.id} in cluster.nodes"
    if cluster.port != me.cluster_port:
        yield ("cluster", "port"), f"{me.cluster_port}, the cluster_port of {me.id} in cluster.nodes"
    guarded = cluster.secret or cluster.secret_file or settings.tls.cluster or cluster.allow_insecure
    if not guarded and not is_loopback(settings.server.bind):
        protected = (
            f"set, because the cluster port listens on {settings.server.bind}: without a secret, any host "
            "that reaches the port can act as a node. Set cluster.secret_file to a file with the output of "
            "`openssl rand -hex 32`, the same on every node; or set tls.cluster; or accept the risk with "
            "cluster.allow_insecure = true"
        )
        yield ("cluster", "secret"), protected


# -- sources


def load(argv: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Return the settings of this process. Raises ConfigError. Exits for --help and --version."""
    arguments, unknown = _parser().parse_known_args(argv)
    file = arguments.config or ""
    wrong = [*_unknown(unknown)]
    warnings: list[str] = []
    layers = [
        _updated(layer, warnings, wrong) for layer in (_flags(arguments), _environment(environ), _file(file))
    ]
    tree: Tree = {}
    for layer in reversed(layers):
        _merge(tree, layer.tree)
    _complete(tree, well_known=not file)
    try:
        settings = validate(tree, layers)
    except ConfigError as error:
        wrong.append(str(error))
    if wrong:
        raise ConfigError("\n".join(wrong))
    settings.config_file, settings.warnings = file, tuple(warnings)
    return settings


_FLAGS: Final = (
    ("--node-id", "node.id", "ID", "this node's id in cluster.nodes (node1)"),
    ("--data-dir", "node.data_dir", "DIR", "directory for this node's data (data/<node id>)"),
    ("--bind", "server.bind", "ADDRESS", "address of the client port and the cluster port (127.0.0.1)"),
    ("--port", "server.port", "PORT", "client port (6379)"),
    ("--cluster-port", "cluster.port", "PORT", "port for the other nodes (6380)"),
    ("--join", "cluster.join", "HOST:PORT", "join the running cluster that this node belongs to"),
    ("--recover-snapshot", "snapshot.load_index", "INDEX", "load the snapshot at this index, not the newest"),
    ("--log-level", "log.level", "LEVEL", "debug, info, warning or error (info)"),
)


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        """Raise ConfigError, as for other invalid settings."""
        raise ConfigError(f"{message}; see --help")


def _parser() -> argparse.ArgumentParser:
    parser = _Parser(
        prog="ironkv-server",
        description="Run one IronKV node. Without --cluster (or cluster.enabled = true) it is a standalone "
        "durable server. With --cluster and no file it is one of the three local nodes node1, node2, node3.",
        epilog="Flags override the environment (IRONKV_SECTION_KEY, and IRONKV_LOG for the log level), "
        "which overrides the file, which overrides the defaults. config/default.toml lists them.",
        allow_abbrev=False,
    )
    parser.add_argument("--config", metavar="FILE", help="settings file (TOML), such as config/node1.toml")
    parser.add_argument("--cluster", action="store_true", help="run as a node of a cluster")
    for flag, key, metavar, text in _FLAGS:
        parser.add_argument(flag, dest=key, metavar=metavar, help=text)
    parser.add_argument("--version", action="version", version=f"ironkv {__version__}")
    return parser


def _unknown(words: Sequence[str]) -> Iterator[str]:
    """Yield one message per unknown flag."""
    for flag in flags_among(words):
        name = "." + flag.lstrip("-").replace("-", "_")
        if setting := next((key for key in keys(Settings) if key.endswith(name)), ""):
            hint = f"set {setting} in the file, or IRONKV_{setting.upper().replace('.', '_')}"
        elif near := difflib.get_close_matches(
            flag, ["--config", "--cluster", *(each[0] for each in _FLAGS)]
        ):
            hint = f"did you mean {near[0]}?"
        else:
            hint = "see --help"
        yield f"{flag}: no such flag; {hint}"
    if words and not flags_among(words):
        yield "a settings file needs --config; see --help"


def _flags(arguments: argparse.Namespace) -> Layer:
    given = {key: getattr(arguments, key) for _, key, _, _ in _FLAGS if getattr(arguments, key) is not None}
    sources = {key: flag for flag, key, _, _ in _FLAGS}
    if arguments.cluster or arguments.__dict__.get("cluster.join"):
        given["cluster.enabled"] = True
    enabling = "--cluster" if arguments.cluster else "--join"
    return Layer(_nest(given), {**sources, "cluster.enabled": enabling})


def _environment(environ: Mapping[str, str]) -> Layer:
    """Read settings from the environment: IRONKV_SERVER_PORT is server.port, IRONKV_LOG is log.level.

    Empty variables count as unset.
    """
    given: dict[str, object] = {}
    sources: dict[str, str] = {}
    for variable, text in sorted(environ.items(), reverse=True):  # IRONKV_LOG beats IRONKV_LOG_LEVEL
        section, _, name = variable.removeprefix("IRONKV_").lower().partition("_")
        if not variable.startswith("IRONKV_") or not text:
            continue
        if (section, name) == ("log", ""):
            name = "level"
        # Variables unlike any section may belong to other programs: IRONKV_START_DIR is for start_cluster.sh.
        if section in fields(Settings) or difflib.get_close_matches(section, fields(Settings), 1, 0.75):
            key = f"{section}.{name}"
            given[key], sources[key] = text, variable
            sources[section] = variable  # for the message about an unknown section
    if "cluster.nodes" in given:
        given["cluster.nodes"] = _json(str(given["cluster.nodes"]))
    return Layer(_nest(given), sources)


def _json(text: str) -> object:
    try:
        return json.loads(text)
    except ValueError:
        return text


def _file(name: str) -> Layer:
    if not name:
        return Layer({}, {})
    try:
        tree = tomllib.loads(pathlib.Path(name).read_text(encoding="utf-8"))
    except OSError as error:
        raise ConfigError(f"--config {name}: {error.strerror}") from error
    except (tomllib.TOMLDecodeError, UnicodeDecodeError) as error:
        raise ConfigError(f"--config {name}: not valid TOML: {error}") from None
    return Layer(tree, {}, name)


def _updated(layer: Layer, warnings: list[str], wrong: list[str]) -> Layer:
    """Return a layer with outdated names and values replaced by current ones.

    Messages about these go to `warnings`, and those that refuse the settings to `wrong`.
    """
    tree, sources = dict(layer.tree), dict(layer.sources)

    def warn(key: str, instead: str) -> None:
        warnings.append(f"{key} ({layer.sources.get(key, layer.otherwise)}) is outdated: {instead}")

    for key in (*RENAMED, *RENAMED_VALUES, *IGNORED):
        section, _, name = key.partition(".")
        values = tree.get(section)
        if not isinstance(values, dict) or name not in values:
            continue
        values = tree[section] = dict(values)
        value = values[name]
        if key in RENAMED:
            new = RENAMED[key]
            if new.partition(".")[2] in values:
                wrong.append(f"{key} and {new} are the same setting: remove {key}, the outdated name")
                del values[name]
                continue
            warn(key, f"use {new}")
            values[new.partition(".")[2]] = values.pop(name)
            if key in sources:
                sources[new] = sources[key]
        elif key in IGNORED and value == IGNORED[key]:
            warn(key, "remove it")
            del values[name]
        elif isinstance(value, str) and value in RENAMED_VALUES.get(key, {}):
            values[name] = RENAMED_VALUES[key][value]
            warn(key, f'use "{values[name]}" instead of "{value}"')
    return Layer(tree, sources, layer.otherwise)


def _nest(flat: Mapping[str, object]) -> Tree:
    nested: Tree = {}
    for key, value in flat.items():
        section, _, name = key.partition(".")
        nested.setdefault(section, {})[name] = value
    return nested


def _merge(into: Tree, layer: Tree) -> None:
    for section, values in layer.items():
        before = into.get(section)
        if isinstance(values, dict):
            into[section] = {**before, **values} if isinstance(before, dict) else dict(values)
        else:
            into[section] = values


def well_known_nodes() -> list[Tree]:
    """Return the three local nodes that `--cluster` uses without a file."""
    return [
        {"id": f"node{n}", "host": "127.0.0.1", "port": 6377 + 2 * n, "cluster_port": 6378 + 2 * n}
        for n in (1, 2, 3)
    ]


def http_port_of(port: int) -> int:
    """Return the default HTTP port for a client port."""
    return port + HTTP_ABOVE if port + HTTP_ABOVE <= 65_535 else port - HTTP_ABOVE


def _complete(tree: Tree, well_known: bool) -> None:
    """Fill in defaults that depend on other settings or on the machine.

    data_dir follows from the id, ports follow from cluster.nodes and from each other, and maxmemory follows
    from the memory limit of the container.
    """
    _complete_ports(tree, well_known)
    server, http, limits = (tree.setdefault(name, {}) for name in ("server", "http", "limits"))
    if isinstance(limits, dict):
        limits.setdefault("maxmemory", default_maxmemory())
    if isinstance(server, dict) and isinstance(http, dict):
        with contextlib.suppress(TypeError, ValueError, OverflowError):  # validation reports invalid ports
            http.setdefault("port", http_port_of(int(server.get("port", 6379))))


def _complete_ports(tree: Tree, well_known: bool) -> None:
    node, server, cluster = (tree.setdefault(name, {}) for name in ("node", "server", "cluster"))
    if not all(isinstance(section, dict) for section in (node, server, cluster)):
        return
    node_id = node.setdefault("id", "node1")
    node.setdefault("data_dir", f"data/{node_id}")
    if WORDS.get(str(cluster.get("enabled", False)).strip().lower()) is False:
        return
    if cluster.get("join") and not cluster.get("nodes"):
        cluster["nodes"] = [
            {
                "id": node_id,
                "host": server.get("bind", ServerSection().bind),
                "port": server.setdefault("port", ServerSection().port),
                "cluster_port": cluster.setdefault("port", ClusterSection().port),
            }
        ]
    if well_known and not cluster.get("nodes"):
        cluster["nodes"] = well_known_nodes()
    nodes = cluster.get("nodes")
    for member in nodes if isinstance(nodes, list) else []:
        if isinstance(member, dict) and member.get("id") == node_id:
            http = tree.setdefault("http", {})
            for section, name in ((server, "port"), (cluster, "cluster_port"), (http, "http_port")):
                if name in member and isinstance(section, dict):
                    section.setdefault("port", member[name])


def _problems_of(settings: Settings) -> list[Problem]:
    values = msgspec.to_builtins(settings)
    return [Problem(path, f"must be {rule}", value_at(values, path)) for path, rule in _conflicts(settings)]


def _conflicts_among_valid(tree: Tree, invalid: Sequence[Problem]) -> list[Problem]:
    """Return the contradictions between the other settings, so that one start reports everything.

    Defaults take the place of the invalid settings. A rule that names one of these is left out.
    """
    names = {dotted(each.path[:2]) for each in invalid}
    valid = {
        section: {name: value for name, value in values.items() if f"{section}.{name}" not in names}
        for section, values in tree.items()
        if section not in names
    }
    if "node.id" in names:  # each rule about cluster.nodes depends on it
        valid.get("cluster", {}).pop("enabled", None)
    settings: Settings = Validator(Settings).convert(valid, Settings)
    return [
        each
        for each in _problems_of(settings)
        if not any(name == dotted(each.path[:2]) or name in each.text for name in names)
    ]


def validate(tree: Tree, layers: Sequence[Layer] = ()) -> Settings:
    """Return the settings in a tree, whose values came from these layers. Raises ConfigError."""
    validator = Validator(Settings)
    settings: Settings = validator.convert(tree, Settings)
    # A default that was derived from an invalid value is no second mistake.
    problems = [each for each in validator.problems if each.source(layers) != DEFAULT] or validator.problems
    problems += _conflicts_among_valid(tree, validator.problems) if problems else _problems_of(settings)
    if problems:
        raise ConfigError("\n".join(each.message(layers) for each in problems))
    return settings
