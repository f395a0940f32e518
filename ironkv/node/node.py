"""Node: builds the parts of one server process, starts them, and stops them in reverse.

Start: lock the data directory, open the client port (it answers LOADING), replay the journal, connect to the
peers. The node takes part in elections only after the replay, so what it reports about its state is true.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import ssl
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from ironkv.commands.admin.process_memory import process_memory
from ironkv.commands.table import WRITE
from ironkv.keyspace import feature_level
from ironkv.node import apply_settings, buffers
from ironkv.node.address_book import AddressBook
from ironkv.node.counted_memory import CountedMemory
from ironkv.node.crash_reports import CrashReports
from ironkv.node.cron import Cron
from ironkv.node.eviction import SETTINGS as EVICTION
from ironkv.node.eviction import Eviction
from ironkv.node.feature_level import FeatureLevel
from ironkv.node.hand_over import hand_over, wait_until
from ironkv.node.huge_pages import HugePages
from ironkv.node.join import first_configuration
from ironkv.node.lazy_free import LazyFree
from ironkv.node.membership_record import MembershipRecord
from ironkv.node.no_leader_warning import NoLeaderWarning
from ironkv.node.peer_events import PeerEvents
from ironkv.node.persistence import Persistence
from ironkv.node.ports import Ports, cluster_secret, naming_port
from ironkv.node.raft_core import build_core
from ironkv.node.recovery import recover
from ironkv.node.redirects import Redirects
from ironkv.node.redis_follower import Follower
from ironkv.node.replica import LocalReplica
from ironkv.node.replica_comparison import ReplicaComparison
from ironkv.node.scheduler import Scheduler
from ironkv.node.script_activity import ScriptActivity
from ironkv.node.systemd import sd_notify
from ironkv.node.view import View
from ironkv.node.write_admission import WriteAdmission
from ironkv.peers.links import Links
from ironkv.peers.probes import CpuTimer
from ironkv.replication.driver import Driver
from ironkv.replication.membership import Membership
from ironkv.replication.proposals import Proposals
from ironkv.replication.read_index import ReadIndexQueue
from ironkv.replication.state_machine import StateMachine
from ironkv.server.client_cron import close_clients
from ironkv.server.console_client import ConsoleClient
from ironkv.server.dispatch import Dispatch
from ironkv.server.forwarding.channel import Channel
from ironkv.server.hot_path import common_commands
from ironkv.server.listener import Listener
from ironkv.server.maintenance import send_moving
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.node.ports import HttpPort

log = logging.getLogger(__name__)

FRAME_MAX: Final = (1 << 30) + (64 << 20)
"""Maximum bytes of a message between nodes: the longest request that a node can allow, and its envelope."""
CRON_INTERVAL_S: Final = 1.0
HUGE_PAGES_INTERVAL_S: Final = 5.0
STORAGE_INTERVAL_S: Final = 0.2


class Node:
    """Node: one server process. `replica` has its state while it runs; commands see it through `view`."""

    def __init__(
        self,
        settings: Settings,
        script_activity: ScriptActivity | None = None,
        open_http: Callable[[Node, ssl.SSLContext | None], HttpPort | None] = lambda node, context: None,
    ) -> None:
        """Build the parts. Raises Fault or OSError.

        Without `script_activity`, no crash reporter watches the scripts.
        """
        self.settings = settings
        self._open_http = open_http
        self._stopping = asyncio.Event()
        self.scheduler = Scheduler()
        self.state_machine = StateMachine()
        self.keyspace = self.state_machine.keyspace
        self.replica = LocalReplica(
            settings, self.state_machine, self.scheduler, script_activity or ScriptActivity()
        )
        self._build_storage()
        self._build_server()
        self._build_peers()
        self._build_cron()
        apply_settings.apply_and_watch(self.view, self.dispatch)
        for name in EVICTION:
            self.view.on_setting(name, self.eviction.configure)
            self.view.on_setting(name, self.replica.check_memory)

    # -- building

    def _build_storage(self) -> None:
        settings, replica = self.settings, self.replica
        self.persistence = Persistence(settings, self.state_machine, replica, first_configuration(settings))
        self.journal = self.persistence.journal
        replica.persistence = self.persistence
        self.counted_memory = replica.counted_memory = CountedMemory(
            self.keyspace, lambda: buffers.log_bytes(replica), lambda: buffers.client_bytes(replica)
        )
        replica.write_admission = WriteAdmission(settings, self.counted_memory)
        self.eviction = replica.eviction = Eviction(replica)

    def _build_server(self) -> None:
        settings, replica, limits = self.settings, self.replica, self.settings.limits
        self.address_book = replica.address_book = AddressBook(settings)
        replica.membership_record = MembershipRecord(settings)
        self.redirects = replica.redirects = Redirects(
            settings,
            self.address_book,
            replica.leader,
            self._publish_locally,
            lambda host, port, same_port: send_moving(
                self.dispatch, self.driver.core.term, host, port, same_port=same_port
            ),
        )
        self.view = replica.view = View(self)
        self.reads = ReadIndexQueue()
        self.proposals = replica.proposals = Proposals(
            self.state_machine,
            lambda deferred, applied: self.dispatch.deferred_replies.answer(deferred, applied),
            lambda: self.dispatch.scripts,
            lambda batch, ns, failed: self.dispatch.command_stats.batch(batch, ns, failed),
        )
        self.stats = self.proposals.stats
        self.dispatch = replica.dispatch = Dispatch(
            self.view,
            replica,
            self.proposals,
            self.reads,
            bulk_max=limits.proto_max_bulk_len,
            request_max=limits.client_query_buffer_limit,
            clients_max=limits.maxclients,
            proposals_max=limits.max_proposal_bytes,
            keepalive_s=settings.server.tcp_keepalive,
        )
        self.state_machine.handlers = self.dispatch.command_stats.time_heavy()
        self.dispatch.common = common_commands()
        self._listener = Listener(self.dispatch)
        self._ports = Ports(settings, self.view, self.dispatch)

    def _build_peers(self) -> None:
        settings, replica = self.settings, self.replica
        self.crash_reports = CrashReports(replica)
        self.migration = Follower(replica)
        self.peer_events = PeerEvents(replica, self.crash_reports)
        self.links = replica.links = Links(
            settings.cluster.name,
            settings.node.id,
            self.address_book.peers,
            FRAME_MAX,
            self.peer_events,
            leads=lambda: self.driver.core.term if replica.leading else 0,
            incarnation=self.persistence.directory.incarnation,
            secret=cluster_secret(settings.cluster),
            allow_insecure=settings.cluster.allow_insecure,
            feature_level=feature_level.LEVEL,
        )
        replica.channel = Channel(self.links, replica.wake, self.dispatch)
        replica.feature_level = FeatureLevel(replica)
        self.replica_comparison = replica.comparison = ReplicaComparison(replica)
        self._no_leader_warning = NoLeaderWarning(replica.is_connected, replica.timeout_ms / 1000)
        self._cpu_timer = CpuTimer(self._send_busy_heartbeat)

    def _build_driver(self) -> None:
        """Build the Raft core from the recovered state."""
        settings, replica, journal = self.settings, self.replica, self.journal
        clustered = settings.cluster.enabled
        self.address_book.learn(self.persistence.directory.first)
        core = build_core(replica, self.peer_events)
        self.driver = replica.driver = Driver(
            replica,
            self.links,
            core,
            self.state_machine,
            self.proposals,
            self.reads,
            replica.time,
            self.redirects.write_lost,
            replica.timeout_ms,
            journal.term(self.state_machine.applied),
        )
        self.dispatch.command_stats.before_heavy_write = self._before_heavy_write
        self.membership = replica.membership = Membership(replica, self.links, self.driver)
        self.state_machine.check_every_ms = 1000 * settings.cluster.compare_every_s
        self.state_machine.on_check = self.persistence.check
        if clustered:
            replica.members_changed()

    def _build_cron(self) -> None:
        cron = self.cron = Cron(
            self.scheduler, self._run_raft_timer, self._on_turn, self.settings.raft.heartbeat_ms
        )
        cron.every(0.0, LazyFree(self.keyspace, self.scheduler).check)
        cron.every(0.0, self.eviction.advance)
        cron.every(0.0, self.dispatch.ticks.check)
        cron.every(STORAGE_INTERVAL_S, self.eviction.check)
        cron.every(STORAGE_INTERVAL_S, lambda: self.persistence.run_periodic(clock.boot_ms()))
        cron.every(STORAGE_INTERVAL_S, self.crash_reports.check)
        cron.every(STORAGE_INTERVAL_S, self.replica.feature_level.check)
        cron.every(STORAGE_INTERVAL_S, self.replica_comparison.check)
        cron.every(STORAGE_INTERVAL_S, self.migration.check)
        cron.every(STORAGE_INTERVAL_S, self.replica.update_admission)
        cron.every(STORAGE_INTERVAL_S, self.dispatch.client_memory.sample)
        cron.every(CRON_INTERVAL_S, self.view.sample)
        cron.every(CRON_INTERVAL_S, self._warn_without_leader)
        cron.every(CRON_INTERVAL_S, process_memory.return_unused)
        cron.every(CRON_INTERVAL_S, self.replica.check_memory)
        cron.every(HUGE_PAGES_INTERVAL_S, HugePages().check)
        cron.every(CRON_INTERVAL_S, lambda: close_clients(self.dispatch, self.settings, self.view.now_s))

    # -- periodic work

    def _run_raft_timer(self, paused_ms: float) -> float:
        """Do what is due, and return the time in ms to the next call.

        A follower may be elected before that call, which then sends the first heartbeat. So the call must
        come well within an election timeout.
        """
        wait_ms = self.driver.timer(paused_ms)
        self.membership.poll()
        self.replica.channel.poll()
        return min(wait_ms, self.settings.raft.election_timeout_ms / 3)

    def _on_turn(self, now_s: float, delay_s: float) -> None:
        self.view.now_s = now_s
        self.stats.loop_lag.add(int(1e6 * delay_s))
        self.replica.note_latency("event-loop", 1000 * delay_s)
        if self._ports.http is not None:
            self.dispatch.sample()

    def _warn_without_leader(self) -> None:
        if not self.address_book.is_removed:
            others = {*self.links.peers, *self.replica.membership_record.others}
            self._no_leader_warning.check(self.replica.leader(), others, self.view.now_s)

    def _send_busy_heartbeat(self) -> None:
        """Send a busy heartbeat to the peers. The timer's signal interrupts a long callback."""
        is_blocked = 1000 * (time.monotonic() - self.view.now_s) > 2 * self.settings.raft.heartbeat_ms
        if is_blocked and (not self.replica.leading or self._is_writing()):
            self.links.send_busy_heartbeat()

    def _before_heavy_write(self) -> None:
        if self.keyspace.applying:  # not on a script's draft
            self.driver.announce_commit()

    def _is_writing(self) -> bool:
        """Return whether the node applies an entry or runs a script that writes.

        Reads behind a client's writes run while their entry is applied, but they do not count.
        """
        heavy, script = self.dispatch.command_stats.heavy_command, self.dispatch.scripts.context
        if heavy is not None and heavy.route is not WRITE and script is None:
            return False
        return self.keyspace.applying or (script is not None and script.has_written)

    def _publish_locally(self, channel: bytes, message: bytes) -> None:
        """Publish to this node's own subscribers. Every node does so for its own."""
        self.dispatch.pubsub.deliver(channel, message)
        self.replica.wake()

    def run_for_console(
        self, args: list[bytes], database: int, address: str, done: Callable[[bytes, int], None]
    ) -> Callable[[], None]:
        """Run a command of the console, and return a function that ends it early.

        `done` gets the encoded reply and the database that is selected then.
        """
        client = ConsoleClient(self.dispatch, address, database, done)
        client.run(args)
        return client.kill

    # -- running

    @property
    def stopping(self) -> bool:
        return self._stopping.is_set()

    def stop(self) -> None:
        """Stop the node in good order, as on SIGTERM."""
        self._stopping.set()

    async def run(self) -> None:
        """Serve until SIGTERM or SIGINT. Raises Fault, or OSError if a port cannot be opened."""
        self.scheduler.start()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self.stop)
        try:
            await self._start()
            await self._stopping.wait()
            await self._hand_over()
        finally:
            await self._stop()

    async def _start(self) -> None:
        cluster = self.settings.cluster
        if cluster.enabled:
            await self._ports.open_cluster_port(self.links)
        await self._ports.open_client_ports(self._listener)
        with naming_port("http.port", self.settings.http.bind, self.settings.http.port):
            self._ports.http = self._open_http(self, self._ports.of_http())
        log.info("%s listens on %s, recovering its state", self.settings.node.id, self._ports.addresses)
        sd_notify("STATUS=Recovering its state")
        if not await recover(self.replica, self._stopping.is_set):
            return
        self._build_driver()
        self.persistence.writer.attach_loop(asyncio.get_running_loop())
        self.cron.start()
        if cluster.enabled:
            self.links.dial()
            self._cpu_timer.start()
        else:  # a single node is its own majority, so clients never need to see it without a leader
            await wait_until(self.replica, lambda: self.driver.settled)
        self.replica.loading = False
        self.dispatch.authorizer.recovered()
        log.info("%s is ready", self.settings.node.id)
        sd_notify("READY=1\nSTATUS=Ready")

    async def _hand_over(self) -> None:
        self._ports.stop_accepting()
        log.info("%s stops", self.settings.node.id)
        sd_notify("STOPPING=1")
        if not self.replica.loading:
            await hand_over(self.replica)

    async def _stop(self) -> None:
        self._ports.stop_accepting()
        self._listener.close_clients()
        self._cpu_timer.stop()
        self.migration.close()
        await self.links.close()
        if self._ports.http is not None:
            self._ports.http.stop()
        await asyncio.sleep(0)
        self.scheduler.close()
        if not self.replica.loading:
            self.persistence.note_commit()
        self.persistence.close()
