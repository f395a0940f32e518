"""View: the interface through which commands read and control this node."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ironkv import version
from ironkv.commands.acl.users import Accounts
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.table import every
from ironkv.errors import OUT_OF_MEMORY, CommandError
from ironkv.node.host_info import fingerprint, host_info
from ironkv.node.rdb_transfer import RdbTransfer
from ironkv.replication.replica_acks import Wait
from ironkv.resp.replies import Reply
from ironkv.server.client_cron import Throughput, Totals
from ironkv.snapshots import slot_codec
from ironkv.system import clock
from ironkv.system.open_files import raise_open_files_limit

if TYPE_CHECKING:
    from ironkv.commands.admin.latency import Latencies
    from ironkv.commands.admin.slowlog import CommandLog
    from ironkv.commands.session import RunningScript, Session
    from ironkv.node.node import Node
    from ironkv.peers.links import LinkView
    from ironkv.server.client_state import ClientState
    from ironkv.server.pubsub import PubSub


class View:
    """View of the node. Implements `commands.session.NodeView`. The server updates the counters."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.settings = node.settings
        self.keyspace = node.keyspace
        self.accounts = Accounts(self.keyspace, lambda: self.settings.server.requirepass)
        self.config_file = node.settings.config_file
        self.version = version.full_version()
        self.run_id = secrets.token_hex(20)
        self.commands_processed = self.connections_received = self.connections_rejected = 0
        self.bytes_in = self.bytes_out = self.clients_evicted = self.query_buffer_disconnections = 0
        self.recovered = 0.0
        self.recovery_s = 0.0
        self.now_s = self.started = time.monotonic()
        """Monotonic time in seconds, as of the last turn of the cron."""
        self._rates = Throughput()
        self._set: set[str] = set()
        """Names of the settings that CONFIG SET has changed, for CONFIG REWRITE."""
        self._on_setting: dict[str, list[Callable[[], None]]] = {}

    @property
    def secret(self) -> bytes:
        """The cluster's secret, which seals the password of a migration's source."""
        return self._node.links.secret

    @property
    def loading(self) -> bool:
        return self._node.replica.loading

    @property
    def memory_full(self) -> bool:
        return self._node.replica.no_room is OUT_OF_MEMORY

    def used_memory(self) -> tuple[int, int]:
        memory = self._node.counted_memory
        counted = memory.of_few_keys()
        if counted is not None:
            return counted, 0
        return memory.without_buffers() + memory.buffers, memory.buffers

    @property
    def limited_commands(self) -> int:
        return self._node.dispatch.rates.limited_commands

    @property
    def sessions(self) -> Mapping[int, ClientState]:
        return self._node.dispatch.connections

    @property
    def pubsub(self) -> PubSub:
        return self._node.dispatch.pubsub

    @property
    def errors(self) -> Mapping[str, int]:
        return self._node.dispatch.errors

    @property
    def slow_log(self) -> CommandLog:
        return self._node.dispatch.command_stats.slow_log

    @property
    def command_logs(self) -> Mapping[bytes, CommandLog]:
        return self._node.dispatch.command_stats.logs

    @property
    def latencies(self) -> Latencies:
        return self._node.dispatch.command_stats.latencies

    def monitor(self, session: Session) -> None:
        dispatch = self._node.dispatch
        dispatch.monitor(dispatch.connections[session.id])

    def monotonic(self) -> float:
        return time.monotonic()

    def clock_us(self) -> int:
        node = self._node
        if node.replica.leading:
            return max(node.replica.time.now_us(clock.boot_ms()), self.keyspace.stamp_ms * 1000)
        return time.time_ns() // 1000

    def uptime_s(self) -> int:
        return int(time.monotonic() - self.started)

    # -- statistics

    def sample(self) -> None:
        """Record the counters. The node calls this about once a second."""
        self._node.stats.sample(time.time(), self.commands_processed)
        self._rates.sample(Totals(self.now_s, self.commands_processed, self.bytes_in, self.bytes_out))

    def rates(self) -> tuple[float, float, float]:
        return self._rates.per_second()

    def reset_statistics(self) -> None:
        self.commands_processed = self.connections_received = self.connections_rejected = 0
        self.bytes_in = self.bytes_out = self.clients_evicted = self.query_buffer_disconnections = 0
        self.keyspace.expired = self.keyspace.expired_fields = 0
        self.keyspace.hits = self.keyspace.misses = 0
        self.keyspace.evicted = self.keyspace.swept = 0
        self._node.dispatch.errors.clear()
        self._node.stats.reset()
        for row in every():
            row.usage.clear()
        self._rates.forget()

    # -- settings

    def change_settings(self, changes: Mapping[str, object]) -> None:
        wanted = changes.get("limits.maxclients", 0)
        if isinstance(wanted, int) and (allowed := raise_open_files_limit(wanted)) < wanted:
            raise CommandError(
                "ERR CONFIG SET failed (possibly related to argument 'maxclients') - The operating system is "
                f"not able to handle the specified number of clients, try with {allowed}"
            )
        before = {name: self.settings.value(name) for name in changes}
        self.settings.change(changes)
        try:
            self._apply(changes)
        except CommandError:
            self.settings.change(before)
            self._apply(before)
            raise
        self._set.update(changes)

    def rewrite_settings(self) -> None:
        from ironkv.node.config_rewrite import rewrite  # tomlkit takes 5 % of the start's processor time

        rewrite(self.config_file, self.settings, sorted(self._set))

    def _apply(self, changes: Iterable[str]) -> None:
        for apply in dict.fromkeys(apply for name in changes for apply in self._on_setting.get(name, ())):
            apply()

    def on_setting(self, name: str, apply: Callable[[], None]) -> None:
        self._on_setting.setdefault(name, []).append(apply)

    # -- the parts

    def pause_clients(self, timeout_ms: int, *, writes_only: bool) -> None:
        self._node.dispatch.client_pause.begin(timeout_ms, writes_only=writes_only)

    def tracking_totals(self) -> tuple[int, int, int, int]:
        return self._node.dispatch.tracking.totals()

    def blocking_keys(self) -> tuple[int, int]:
        return self._node.dispatch.blocking.keys()

    def wait_replicas(self, index: int, replicas: int, timeout_ms: int) -> Reply | ReplyFuture:
        return self._wait(index, 0, replicas, timeout_ms, aof=False)

    def wait_durable(self, index: int, local: int, replicas: int, timeout_ms: int) -> Reply | ReplyFuture:
        return self._wait(index, local, replicas, timeout_ms, aof=True)

    def _wait(
        self, index: int, local: int, replicas: int, timeout_ms: int, *, aof: bool
    ) -> Reply | ReplyFuture:
        replica = self._node.replica
        if not replica.leading:
            raise replica.not_leader()
        wait = Wait(index, local, replicas, aof, ReplyFuture(on_cancel=replica.acks.drop))
        return replica.acks.begin(replica.driver, wait, timeout_ms, replica.call_later)

    @property
    def transferring(self) -> bool:
        return not self.loading and self._node.driver.transferring

    def transfer(self, member: str | None) -> None:
        self._node.driver.transfer(member)

    def change_members(self, arguments: list[bytes]) -> Reply | ReplyFuture:
        if self.loading:
            raise self._node.replica.no_quorum()
        return self._node.membership.request(arguments)

    @property
    def running_script(self) -> RunningScript | None:
        return self._node.dispatch.scripts.running

    def kill_script(self, *, is_function: bool) -> None:
        self._node.dispatch.scripts.kill(is_function=is_function)

    def stop(self) -> None:
        self._node.stop()

    def expire_actively(self, wanted: bool) -> None:
        self._node.driver.expires_actively = wanted

    def digest(self) -> bytes:
        return slot_codec.digest_of_keyspace(self.keyspace)

    def reload(self) -> None:
        self._node.persistence.reload()

    def raft_view(self) -> Mapping[str, Any]:
        node = self._node
        applied, addresses = node.state_machine.applied, node.address_book.clients
        if self.loading:
            journal = node.journal
            return {
                "role": "follower", "fresh": False, "term": journal.term_now, "leader": None,
                "leader_address": None, "last_leader": None, "commit": journal.commit, "applied": applied,
                "last_index": journal.last_index, "member": True,
                "nodes": [self._member_of_settings(name) for name in addresses],
                "feature_level": self.keyspace.feature_level,
                "cluster_id": node.state_machine.membership[1].cluster_id,
            }  # fmt: skip
        core = node.driver.core
        return {
            "role": core.role.name.lower(),
            "fresh": core.recovering,
            "term": core.term,
            "leader": core.leader,
            "leader_address": addresses.get(core.leader) if core.leader else None,
            "last_leader": node.redirects.last_leader,
            "commit": core.commit,
            "applied": applied,
            "last_index": core.last_index,
            "nodes": [self._member(name) for name in addresses],
            "member": not node.address_book.is_removed,
            "feature_level": self.keyspace.feature_level,
            "cluster_id": node.links.cluster_id,
        }

    def _member_of_settings(self, name: str) -> Mapping[str, Any]:
        """Return a member while the node loads. The log may have changed the members since."""
        book = self._node.address_book
        host, port = book.clients[name]
        return {
            "id": name, "host": host, "port": port, "cluster_port": book.cluster_port(name), "vote": "voter",
            "role": "follower", "match": None, "lag_ms": None, "online": name == self.settings.node.id,
            "offline_since": None,
        }  # fmt: skip

    def _member(self, name: str) -> Mapping[str, Any]:
        """Return a member's state as this node knows it. Only the leader has `match` for other members."""
        node = self._node
        core = node.driver.core
        me = name == self.settings.node.id
        follower = core.followers.get(name)
        host, port = node.address_book.clients[name]
        rules = core.configuration
        return {
            "id": name,
            "host": host,
            "port": port,
            "cluster_port": node.address_book.cluster_port(name),
            "vote": "learner" if name in rules.learners else "voter" if name in rules.voters else "leaving",
            "role": core.role.name.lower() if me else "leader" if name == core.leader else "follower",
            "match": core.last_index if me else follower.match if follower else None,
            "lag_ms": int(clock.boot_ms() - follower.heard) if follower else None,
            "online": me or node.links.online(name),
            "offline_since": node.peer_events.lost_at.get(name),
        }

    def migration_view(self) -> Mapping[str, Any]:
        return self._node.migration.progress()

    def links_view(self) -> list[LinkView]:
        return self._node.links.view()

    def journal_view(self) -> Mapping[str, Any]:
        return {**self._node.journal.view(), "loading": self.loading}

    def snapshot_view(self) -> Mapping[str, Any]:
        return {**self._node.persistence.view(), **self._node.replica_comparison.view()}

    def host_view(self) -> Mapping[str, object]:
        node = self._node
        given = self.settings
        return {
            **host_info(Path(given.node.data_dir), node.persistence.writer.took, node.stats.loop_lag),
            "disk_reserve": node.persistence.disk_reserve,
            "cluster_secret": fingerprint(node.links.secret),
            "http_token": fingerprint(given.http.token.encode("utf-8", "surrogateescape")),
        }

    def save(self) -> ReplyFuture:
        return self._node.persistence.save()

    def backup(self) -> ReplyFuture:
        return self._node.persistence.backup()

    def backup_records(self, index: int, after: bytes) -> ReplyFuture:
        return self._node.persistence.backup_records(index, after)

    def send_state(self, session: Session, *, full_resync: bool) -> ReplyFuture:
        node = self._node
        client = node.dispatch.connections[session.id]
        return RdbTransfer(node.replica, client, full_resync=full_resync).begin(node.reads)

    def save_soon(self) -> None:
        self._node.persistence.save_soon()
