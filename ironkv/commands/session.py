"""Session interfaces: a connection and its node, as LOCAL commands see them.

The server implements both. Commands must not import it, because imports point towards pure code.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from ironkv.commands.reply_future import ReplyFuture
from ironkv.keyspace.keyspace import Keyspace
from ironkv.resp.replies import Reply

if TYPE_CHECKING:
    from ironkv.commands.acl.users import Accounts
    from ironkv.commands.admin.latency import Latencies
    from ironkv.commands.admin.slowlog import CommandLog
    from ironkv.commands.admin.sync import SyncOptions
    from ironkv.commands.client.tracking import TrackingMode
    from ironkv.commands.subscriptions import PubSub, Subscriptions
    from ironkv.commands.table import Args
    from ironkv.config.settings import Settings
    from ironkv.peers.links import LinkView


class ClientTracking(Protocol):
    """State of CLIENT TRACKING of one connection."""

    mode: TrackingMode
    caching: bool
    """Whether CLIENT CACHING concerns the next command."""
    is_broken: bool
    """Whether an invalidation was lost, because the client that receives them has disconnected."""


class Session(Protocol):
    """One client connection. A LOCAL handler gets it as its first argument and may change it."""

    id: int
    user: bytes
    """Name of the user whose permissions apply. Before authentication, this is the default user."""
    authenticated: bool
    name: bytes
    lib_name: bytes
    lib_version: bytes
    proto: int
    """RESP version: 2 or 3, set by HELLO."""
    db_index: int
    address: str
    """`host:port` of the client."""
    local_address: str
    fd: int
    created: float
    """Seconds on the node's monotonic clock (`NodeView.monotonic`)."""
    last_active: float
    replies: str
    """CLIENT REPLY mode: `on`, `off`, `skip` (omit this reply) or `skip-next`."""
    no_evict: bool
    no_touch: bool
    follows_redirects: bool
    """Whether CLIENT CAPA has named `redirect`: a request for the leader then gets its address."""
    maintenance: str
    """What the client gets if the leader changes: its `address`, `none` for only a message, or nothing."""
    readonly: bool
    """Whether READONLY is set: reads may be local and stale, as in Redis Cluster."""
    sync_options: SyncOptions
    """Options of REPLCONF for SYNC."""
    subscriptions: Subscriptions | None
    """Subscriptions, None if there are none. Only `NodeView.pubsub` changes them."""
    closing: bool
    """Whether the connection closes once all replies so far are sent. Handlers may set it."""

    @property
    def tracking(self) -> ClientTracking | None:
        """State of CLIENT TRACKING, None while it is off."""

    def refuse_scripts(self, refused: bool) -> None:
        """Refuse the connection's scripts because it has asked to debug them, or run them again."""

    def track(self, mode: TrackingMode | None) -> None:
        """Turn CLIENT TRACKING on with these options, or off."""

    @property
    def blocked(self) -> bool:
        """Whether the connection waits for a `ReplyFuture` or for the end of a pause."""

    @property
    def last_command(self) -> str:
        """Name of the last command as in CLIENT LIST: `get`, `client|list`, or `NULL` before the first."""

    @property
    def node(self) -> NodeView: ...

    @property
    def last_write_index(self) -> int:
        """Index of the newest log entry with a write of this connection, 0 before the first."""

    def select(self, index: int) -> None:
        """Use database `index`, which must exist."""

    def authenticate(self, user: bytes, password: bytes) -> bool:
        """Switch to this user if the password is correct, and return whether it is.

        A failure gets into the ACL log.
        """

    def reset(self) -> None:
        """Restore the state of a new connection, for RESET."""

    def push(self, wire: bytes, *, after_reply: bool = False) -> None:
        """Send a push message. With `after_reply`, send it after the reply to the current command."""

    def kill(self) -> None:
        """Close the connection at once and discard unsent replies."""

    def unblock(self, reply: Reply) -> bool:
        """End a blocking command with this reply. Return False if there is none that can be interrupted."""

    def propose(self, item: Args) -> ReplyFuture:
        """Propose a write and return its future reply. Raises NotAvailable if this node is not the leader."""

    def begin(self) -> None:
        """Begin a transaction: queue requests until EXEC or DISCARD."""

    def discard(self) -> None:
        """Discard the queued requests and the watched keys."""

    in_exec: bool
    """Whether a command of its transaction is running. Such a command must not block."""

    @property
    def queued(self) -> int:
        """Number of requests queued since MULTI, -1 outside a transaction."""

    @property
    def queued_bytes(self) -> int:
        """Approximate memory of the queued requests in bytes."""

    def watch(self, keys: list[bytes]) -> None:
        """Watch keys: if one is modified before EXEC, EXEC does nothing. Raises NotAvailable."""

    def unwatch(self) -> None:
        """Stop watching all keys."""

    @property
    def touched(self) -> bool:
        """Whether a watched key was modified."""

    def buffer_sizes(self) -> tuple[int, int]:
        """Return the bytes that are (received but not parsed, not sent yet)."""

    largest_write: int
    """Largest number of bytes written to the socket at once so far."""


class RunningScript(Protocol):
    """A running script or function, as FUNCTION STATS shows it."""

    args: list[bytes]

    @property
    def busy_error(self) -> str: ...

    @property
    def name(self) -> bytes: ...

    @property
    def took_ms(self) -> int: ...


class NodeView(Protocol):
    """The node, as far as commands may read and control it."""

    settings: Settings
    keyspace: Keyspace
    accounts: Accounts
    run_id: str
    """Random identifier of this run: 40 hex digits, new at every start."""
    config_file: str
    version: str
    """Version of IronKV, not of Redis."""
    recovered: float
    """Progress of loading from disk, 0 to 1: first for the snapshot, then for the journal."""
    recovery_s: float
    """Seconds that loading from disk has taken so far."""
    commands_processed: int
    connections_received: int
    connections_rejected: int
    query_buffer_disconnections: int
    clients_evicted: int
    """Clients that were disconnected because of `limits.maxmemory_clients`."""
    bytes_in: int
    bytes_out: int

    @property
    def loading(self) -> bool:
        """Whether the node is still loading its state from disk."""

    @property
    def memory_full(self) -> bool:
        """Whether this node rejects commands that add data because `maxmemory` is reached."""

    def used_memory(self) -> tuple[int, int]:
        """Return the bytes in use, and the part of them that does not count against `maxmemory`."""

    @property
    def limited_commands(self) -> int:
        """Number of requests that the rate limits rejected."""

    @property
    def sessions(self) -> Mapping[int, Session]:
        """Connections by id."""

    @property
    def pubsub(self) -> PubSub:
        """Subscriptions of this node's clients. `pubsub.publish(channel, message)` does what PUBLISH does."""

    @property
    def errors(self) -> Mapping[str, int]:
        """Number of error replies by error code, for INFO errorstats."""

    def tracking_totals(self) -> tuple[int, int, int, int]:
        """Return the numbers of tracking clients, tracked keys, (key, client) pairs and prefixes."""

    def blocking_keys(self) -> tuple[int, int]:
        """Return (keys that block clients, keys among them whose deletion unblocks clients)."""

    @property
    def slow_log(self) -> CommandLog: ...

    @property
    def command_logs(self) -> Mapping[bytes, CommandLog]:
        """The slow log, and those of large requests and replies, by their names for COMMANDLOG."""

    @property
    def latencies(self) -> Latencies: ...

    @property
    def running_script(self) -> RunningScript | None:
        """The script that runs in a thread of this node, or None."""

    def kill_script(self, *, is_function: bool) -> None:
        """End the running script, if it has not written yet. Raises CommandError."""

    def monitor(self, session: Session) -> None:
        """Send the connection all further requests of this node's clients, for MONITOR."""

    def wait_replicas(self, index: int, replicas: int, timeout_ms: int) -> Reply | ReplyFuture:
        """Return how many followers hold entry `index` durably, for WAIT.

        The reply follows when `replicas` followers hold it, or after the timeout.
        """

    def wait_durable(self, index: int, local: int, replicas: int, timeout_ms: int) -> Reply | ReplyFuture:
        """Return [1 if this node holds entry `index` durably, how many followers do], for WAITAOF.

        The reply follows when the numbers reach `local` and `replicas`, or after the timeout.
        """

    @property
    def transferring(self) -> bool:
        """Whether this node is transferring the leadership."""

    def change_members(self, arguments: list[bytes]) -> Reply | ReplyFuture:
        """Request a membership change, and reply OK once it is done.

        `arguments` is ADD id host port cluster_port, PROMOTE id, REMOVE id, or TRANSFER [id] [FORCE].
        """

    def transfer(self, member: str | None) -> None:
        """Transfer the leadership to a member; None chooses the most suitable one. Raises NotAvailable."""

    def stop(self) -> None:
        """Shut the node down gracefully."""

    def expire_actively(self, wanted: bool) -> None:
        """Set whether this node logs the expiry of keys that no command accesses."""

    def digest(self) -> bytes:
        """Return a digest of the whole keyspace."""

    def reload(self) -> None:
        """Encode the whole keyspace as for a snapshot, and replace it by the decoded result."""

    def pause_clients(self, timeout_ms: int, *, writes_only: bool) -> None:
        """Delay the requests of all clients, or only their writes. A timeout of 0 ends the pause."""

    def monotonic(self) -> float:
        """Return seconds on the monotonic clock, for ages and idle times."""

    def clock_us(self) -> int:
        """Return the node's best estimate of the time, in microseconds since the epoch."""

    def uptime_s(self) -> int: ...

    def rates(self) -> tuple[float, float, float]:
        """Return the current rates per second: commands, bytes in, bytes out."""

    def reset_statistics(self) -> None:
        """Reset all counters, for CONFIG RESETSTAT."""

    def change_settings(self, changes: Mapping[str, object]) -> None:
        """Change and apply settings (`section.key`). Raises CommandError, and then changes none."""

    def rewrite_settings(self) -> None:
        """Write the changed settings to the configuration file of the node. Raises CommandError."""

    def raft_view(self) -> Mapping[str, Any]:
        """Return the state of Raft on this node.

        Fields: role (`leader`, `follower` or `candidate`), term, commit, applied, last_index, feature_level;
        leader (id or None), leader_address ((host, port) or None), last_leader (last known one, or None);
        fresh (the node is recovering after the loss of its disk), member (False once it is removed); nodes.

        Each of `nodes` has id, host, port, cluster_port, vote (`voter`, `learner` or `leaving`), role, match,
        lag_ms, online, and offline_since (Unix time in seconds, None if unknown). Only the leader knows
        `match` and `lag_ms` of other nodes.
        """

    def links_view(self) -> Sequence[LinkView]:
        """Return the connections to other nodes."""

    def journal_view(self) -> Mapping[str, Any]:
        """Return the state of the journal.

        Fields: bytes_used, bytes_mapped, bytes_free, first_index, last_index, writes, last_write_ms,
        loading (bool).
        """

    def host_view(self) -> Mapping[str, object]:
        """Return the resources of this machine, for INFO's section `host` (`node.host_info`)."""

    def snapshot_view(self) -> Mapping[str, Any]:
        """Return the state of snapshots and of the replica comparison.

        Snapshots: bytes_used, bytes_free, index, last_took_ms, last_bytes_written, in_progress (bool),
        progress (0 to 1), longest_slice_ms, saved_s (seconds since the epoch, 0 before the first one),
        last_save_s (the same, but the start of the node before the first one), error (None, or why the last
        one failed), changes_since (changes of keys since the last one), lacking (None, or why there is not
        enough disk space), journal_waits (bool).

        Replica comparison: suspect (bool: the state must not be used), refetching (bool), failed_effects,
        difference (text, empty if there is none), differing (number of members), differences (found since the
        start), equal_index.
        """

    def migration_view(self) -> Mapping[str, Any]:
        """Return the progress of a migration from Redis (`node.redis_follower.Follower.progress`).

        It is empty without a migration, and on nodes that do not lead.
        """

    def save(self) -> ReplyFuture:
        """Take a snapshot of the current state. The reply is OK or an error.

        Raises CommandError while another snapshot is in progress.
        """

    def backup(self) -> ReplyFuture:
        """Take a snapshot as `save` does, and keep it for `backup_records`.

        The reply is [manifest, cluster name, version].
        """

    def backup_records(self, index: int, after: bytes) -> ReplyFuture:
        """Return the next [key, record, …] after the key `after`, of the snapshot that `backup` took.

        The reply is empty at the end of the snapshot.
        """

    def send_state(self, session: Session, *, full_resync: bool) -> ReplyFuture:
        """Send the current state as an RDB file, as `sync_options` demand, and close the connection.

        With `full_resync`, the reply to PSYNC comes first. The future is resolved only with an error.
        """

    def save_soon(self) -> None:
        """Take a snapshot after the current request, or as soon as the one in progress has ended."""

    def on_setting(self, name: str, apply: Callable[[], None]) -> None:
        """Call `apply` whenever CONFIG SET has changed the setting `name` (`section.key`)."""
