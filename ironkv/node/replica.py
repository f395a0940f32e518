"""Local replica: decides whether this node's state can serve reads and writes, and handles its changes."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ironkv.errors import LOADING, Fault, NotAvailable
from ironkv.keyspace import feature_level
from ironkv.raft.configuration import Address
from ironkv.raft.messages import Entry, Persist, Role
from ironkv.replication.batch import named_keys
from ironkv.replication.read_index import mode_of
from ironkv.replication.replica_acks import ReplicaAckWaiters
from ironkv.server.replica import Room
from ironkv.system import clock
from ironkv.system.clock import ClusterClock

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.keyspace.keyspace import Keyspace
    from ironkv.node.address_book import AddressBook
    from ironkv.node.counted_memory import CountedMemory
    from ironkv.node.eviction import Eviction
    from ironkv.node.feature_level import FeatureLevel
    from ironkv.node.membership_record import MembershipRecord
    from ironkv.node.persistence import Persistence
    from ironkv.node.redirects import Redirects
    from ironkv.node.replica_comparison import ReplicaComparison
    from ironkv.node.scheduler import Scheduler
    from ironkv.node.script_activity import ScriptActivity
    from ironkv.node.view import View
    from ironkv.node.write_admission import WriteAdmission
    from ironkv.peers.links import Links
    from ironkv.replication.deferred_reply import ScriptRequest
    from ironkv.replication.driver import Driver
    from ironkv.replication.membership import Membership
    from ironkv.replication.proposals import Proposals
    from ironkv.replication.state_machine import StateMachine
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch
    from ironkv.server.forwarding.channel import Channel
    from ironkv.server.pubsub import Message as Published
    from ironkv.snapshots.store import Manifest

log = logging.getLogger(__name__)
T = TypeVar("T")

UNKNOWN_AFTER_TIMEOUTS: Final = 4
"""Election timeouts after which a write of a lost term is reported as unknown.

By then the next leader has usually committed or replaced it.
"""


class LocalReplica:
    """Replica of this node: its role, its reads and writes, and its time.

    Implements `server.replica.Replica`, `node.persistence.PersistenceEnv`, `replication.driver.DriverEnv` and
    `replication.membership.MembershipEnv`. The node sets the parts while it builds them.
    """

    persistence: Persistence
    address_book: AddressBook
    membership_record: MembershipRecord
    redirects: Redirects
    counted_memory: CountedMemory
    write_admission: WriteAdmission
    eviction: Eviction
    proposals: Proposals
    view: View
    dispatch: Dispatch
    channel: Channel
    links: Links
    feature_level: FeatureLevel
    comparison: ReplicaComparison
    driver: Driver
    """Driver of the Raft core. Like `membership`, it exists once the node has recovered."""
    membership: Membership

    def __init__(
        self,
        settings: Settings,
        state_machine: StateMachine,
        scheduler: Scheduler,
        script_activity: ScriptActivity,
    ) -> None:
        self.settings = settings
        self.state_machine = state_machine
        self.keyspace = state_machine.keyspace
        self.scheduler = scheduler
        self.script_activity = script_activity
        self.time = ClusterClock(clock.boot_ms(), clock.wall_ms())
        self.acks = ReplicaAckWaiters()
        self.leading = False
        self.loading = True
        self.no_room: NotAvailable | None = None
        self.replayed = 1 << 63
        self.timeout_ms = float(UNKNOWN_AFTER_TIMEOUTS * settings.raft.election_timeout_ms)
        self.read_mode = mode_of(settings.raft.reads)
        self.worked: asyncio.Event | None = None
        """Event that is set at each flush while the node stops, because work in progress may have ended."""
        self._wakes = False
        self._received = 0
        """Bytes of requests at the last journal write."""

    # -- reads

    def may_read(self, connection: ClientState) -> bool:
        now = clock.boot_s() * 1000.0  # every read passes here, so calls of functions are avoided
        if now < self.driver.readable_until:
            keyspace, now_ms = self.keyspace, int(now + self.time.offset_ms)
            keyspace.now_ms = now_ms if now_ms > keyspace.stamp_ms else keyspace.stamp_ms
            return True
        if (connection.readonly or self.read_mode == "stale") and not self.address_book.is_removed:
            self.keyspace.now_ms = self.keyspace.stamp_ms
            return True
        return False

    def is_current(self) -> bool:
        now = clock.boot_ms()
        if now >= self.driver.readable_until:
            return False
        keyspace = self.keyspace
        now_ms = self.time.now_ms(now)
        keyspace.now_ms = now_ms if now_ms > keyspace.stamp_ms else keyspace.stamp_ms
        return True

    def leader_time_ms(self) -> int:
        # A follower's own estimate only ever moves forward, so it gains on the leader if its clock is faster.
        return self.time.now_ms(clock.boot_ms()) if self.leading else int(self.time.last_shown[1])

    def not_leader(self, slot: int = 0, *, redirect: bool = False) -> NotAvailable:
        return self.redirects.not_leader(slot, redirect=redirect)

    def no_quorum(self) -> NotAvailable:
        return self.redirects.no_quorum()

    @property
    def is_suspect(self) -> bool:
        return self.state_machine.suspect_index > 0

    def stop_serving(self) -> None:
        """End everything that would still use the state, which has just become suspect."""
        dispatch = self.dispatch
        dispatch.is_plain = False
        dispatch.scripts.cancel(LOADING)
        dispatch.blocking.give_up()
        self.proposals.refuse(LOADING)
        dispatch.tracking.invalidate_all()

    # -- writes

    def update_admission(self) -> None:
        """Reject commands that add data while disk or memory are full, or accept them again."""
        self.no_room = self.write_admission.refusal(
            self.persistence.lacking, may_be_full=self.leading and not self.eviction.makes_room
        )

    def check_memory(self, *, urgent: bool = False) -> None:
        """Compare the memory in use with `limits.maxmemory` if this node would reject writes for it."""
        if not urgent:
            self.dispatch.admission.forget()
        if self.leading and not self.eviction.makes_room:
            self.write_admission.check_memory(urgent=urgent)
        self.update_admission()

    def recheck_room(self) -> NotAvailable | None:
        self.eviction.look_again()
        self.check_memory(urgent=True)
        return self.no_room

    def memory_room(self, admitted: int) -> Room:
        room = self.write_admission.room(admitted, evicts=self.eviction.is_active)
        self.update_admission()
        return room

    def make_room(self, size: int, request: ScriptRequest) -> int:
        return self.eviction.make_room(size, {*named_keys(request), *request.watched})

    def check_room(self, size: int) -> None:
        self.persistence.check_room(size)

    def hold_writes(self, held: bool) -> None:
        if held:
            self.dispatch.client_pause.pause_for_transfer(2 * self.settings.raft.election_timeout_ms)
        else:
            self.dispatch.client_pause.release()

    def append_tick(self) -> None:
        self.proposals.open_batch.ticks = self.leading
        self.driver.core.announce_next_commit()
        self.wake()

    # -- scripts

    def run_in_thread(self, work: Callable[[], T], done: Callable[[T], None]) -> None:
        self.scheduler.run_in_thread(work, done)

    def run_on_loop(self, work: Callable[[], T]) -> T:
        return self.scheduler.run_on_loop(work)

    def end_script(self, *, force: bool) -> bool:
        if force:
            self.dispatch.scripts.cancel(self.not_leader())
        return force or self.dispatch.scripts.running is None

    def may_apply(self) -> bool:
        return self.dispatch.scripts.running is None

    # -- the event loop

    def steady_ms(self) -> float:
        return clock.boot_s() * 1000.0

    def wall_ms(self) -> float:
        return clock.wall_ms()

    def call_later(self, delay_s: float, work: Callable[[], None]) -> asyncio.TimerHandle:
        return self.scheduler.call_later(delay_s, work)

    def wake(self) -> None:
        if not self._wakes:
            self._wakes = True
            self.scheduler.call_soon(self._on_client_requests)

    def _on_client_requests(self) -> None:
        self._wakes = False
        if self.loading:
            self.dispatch.flush()
        else:
            self.scheduler.guard(self.driver.on_client_requests)

    def flush(self) -> None:
        self.dispatch.flush()
        if self.channel.outgoing or self.channel.frames:
            self.channel.flush()
        if self.worked is not None:
            self.worked.set()

    # -- the other nodes

    def leader(self) -> str | None:
        return self.driver.core.leader

    def leader_to_ask(self) -> str | None:
        return None if self.address_book.is_removed else self.driver.core.leader

    def is_connected(self, peer: str) -> bool:
        return self.links.online(peer)

    def reachable(self) -> list[str]:
        return [peer for peer in self.links.peers if self.is_connected(peer)]

    def is_member(self, node: str) -> bool:
        return node in self.driver.core.configuration.everybody

    def other_voters(self) -> frozenset[str]:
        """Return the other voters of the active configuration."""
        return self.driver.core.configuration.voters - {self.settings.node.id}

    def member_addresses(self) -> Mapping[str, Address]:
        return self.address_book.addresses

    def forward(self, peer: str, message: list[Any]) -> None:
        self.channel.send(peer, message)

    def broadcast(self, messages: list[Published]) -> None:
        self.links.publish(messages)

    # -- the journal and the snapshots

    def persist(self, persist: Persist) -> None:
        self.persistence.writer.write(
            persist, lambda error: self.scheduler.run(self.on_persisted, persist, error)
        )

    def on_persisted(self, persist: Persist, error: BaseException | None) -> None:
        """Continue after a journal write. Raises Fault if it failed."""
        if error is not None:
            raise error if isinstance(error, Fault) else Fault(f"the journal failed: {error!r}")
        self._has_written()
        self.driver.persisted(persist.mark)

    def has_persisted(self) -> bool:
        received, self._received = self._received, self.view.bytes_in
        if received != self._received:  # clients of this node need the event loop
            return False
        if not self.persistence.writer.has_written():
            return False
        self._has_written()
        return True

    def _has_written(self) -> None:
        if self.persistence.persisted():
            self.update_admission()
        if self.dispatch.command_stats.latencies.min_ms:
            self.note_latency("aof-fsync-always", self.persistence.journal.last_write_ms)

    def note_latency(self, event: str, ms: float) -> None:
        """Record a latency for LATENCY if the latency monitor is on."""
        latencies = self.dispatch.command_stats.latencies
        if latencies.min_ms:
            latencies.note(event, ms, time.time())

    @property
    def commands_processed(self) -> int:
        return self.view.commands_processed

    def install(self, manifest: Manifest, keyspace: Keyspace) -> bool:
        def adopt() -> None:
            self.dispatch.scripts.cancel(self.no_quorum())  # the script reads the state that is replaced
            self.keyspace.adopt(keyspace)
            self.dispatch.tracking.invalidate_all()
            self.state_machine.applied, self.state_machine.suspect_index = manifest.index, 0
            if manifest.membership[0]:
                self.state_machine.membership = manifest.membership

        index, configuration = manifest.membership
        return self.driver.install(manifest.index, manifest.term, configuration if index else None, adopt)

    # -- changes that the driver reports

    def applied(self, index: int, size: int, took_ms: float) -> None:
        self.persistence.compaction.advanced(index, size, took_ms)
        if self.state_machine.suspect_index:
            self.comparison.on_suspect_state()
        if self.keyspace.feature_level < feature_level.LEVEL:
            self.feature_level.check()
        if self.settings.limits.maxmemory and self.leading:
            self.eviction.applied(size)

    def cannot_apply(self, entry: Entry, fault: Fault) -> Fault:
        return self.persistence.cannot_apply(entry, fault)

    def role_changed(self) -> None:
        core = self.driver.core
        self.leading = self.driver.leading
        self.check_memory()
        self.proposals.stats.role_changed(time.time(), core.role, core.term, core.leader)
        self.redirects.changed()
        self.dispatch.leads_in(core.term if self.leading else 0)
        if core.leader is None:  # this node may miss changes from now on
            self.dispatch.tracking.invalidate_all()
        self.acks.check(self.driver)
        self.channel.poll()
        log.info(
            "term %d: %s%s",
            core.term,
            core.role.name.lower(),
            f" of {core.leader}" if core.leader and core.role is Role.FOLLOWER else "",
        )

    def members_changed(self) -> None:
        was_removed = self.address_book.is_removed
        self.address_book.follow(self.driver.core.configuration, self.state_machine.membership[1])
        self.membership.poll()
        core = self.driver.core
        self.membership_record.follow(core.configuration, recovering=core.recovering)
        self.links.cluster_id = self.state_machine.membership[1].cluster_id
        self.links.set_peers(self.address_book.peers, self.address_book.founders)
        if self.address_book.is_removed and not was_removed:
            if self.state_machine.membership[0]:
                log.warning("%s is not a cluster member: rejecting all commands", self.settings.node.id)
            else:
                log.info("%s waits for the cluster's data", self.settings.node.id)
