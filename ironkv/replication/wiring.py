"""Wiring: the adapter through which the components of a Raft group call each other without imports."""

import logging
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from ironkv.errors import FatalError, NotAvailable
from ironkv.raft.configuration import Address
from ironkv.raft.messages import Entry, Persist, Role
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.keyspace.observers import Cause
from ironkv.storage.io_thread import fatal_error_for
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.replication.driver import Driver
    from ironkv.replication.group import Group
    from ironkv.replication.peers.links import Links
    from ironkv.state.keyspace.keyspace import Keyspace
    from ironkv.storage.snapshots.store import Manifest

log = logging.getLogger(__name__)


class Wiring:
    """Implements `DriverEnv`, `MembershipEnv`, `PersistenceEnv` and `RelocationEnv` for one Raft group."""

    def __init__(self, group: Group, requests_seen: Callable[[], int]) -> None:
        self._group = group
        self._events = group.events
        self.scheduler = group.scheduler
        self.wake = group.wake
        self.flush = group.flush
        self.leader = group.leader
        self.append_tick = group.append_tick
        self.requests_seen = requests_seen
        self._requests = 0
        """Value of `requests_seen` at the last journal write."""
        self._led_term = 0
        """Term in which this node leads; 0 if it does not."""

    @property
    def links(self) -> Links:
        return self._group.links

    @property
    def driver(self) -> Driver:
        return self._group.driver

    def monotonic_ms(self) -> float:
        return clock.boot_s() * 1000.0

    def wall_ms(self) -> float:
        return self.scheduler.wall_ms()

    def guard(self, work: Callable[[float], None], now: float) -> None:
        self.scheduler.guard(work, now)

    def not_leader(self) -> NotAvailable:
        return self._group.redirects.not_leader()

    def member_addresses(self) -> Mapping[str, Address]:
        return self._group.address_book.addresses

    # -- the state

    def may_apply(self) -> bool:
        return self._group.abort_pin is None

    def applied(self, index: int, size: int, took_ms: float) -> None:
        self._group.write_refusal = None  # now, because the clients of this entry are about to write again
        self._group.persistence.compaction.advanced(index, size, took_ms)
        for callback in self._events.applied.callbacks:
            callback(size)

    def cannot_apply(self, entry: Entry, fault: Exception) -> FatalError:
        return self._group.persistence.cannot_apply(entry, fault)

    def install(self, manifest: Manifest, keyspace: Keyspace) -> bool:
        group = self._group

        def adopt() -> None:
            group.request_unpin(group.redirects.no_quorum())  # the thread reads the state that is replaced
            group.keyspace.adopt(keyspace, Cause.SNAPSHOT)
            group.machine.applied = manifest.index
            group.machine.set_suspect(0)
            if manifest.membership[0]:
                group.machine.membership = manifest.membership

        index, configuration = manifest.membership
        return group.driver.install(manifest.index, manifest.term, configuration if index else None, adopt)

    def discard_keys(self, index: int) -> bool:
        group = self._group
        if not (group.driver.core.can_install(index) and any(map(len, group.keyspace.used()))):
            return False
        if not self.may_apply():  # a thread reads the keys, and could answer that they are missing
            group.request_unpin(group.redirects.no_quorum())
            return False
        log.warning(
            "snapshot %d does not fit into memory together with the old keys: dropping the old keys, and "
            "serving no data until the snapshot is loaded",
            index,
        )
        group.keyspace.discard_keys()
        process_memory.return_pages()  # the freed memory may be too fragmented for the new keys
        return True

    # -- the journal

    def must_wait_for_disk(self, now_ms: float, *, is_paced: bool) -> bool:
        if self._group.write_refusal is not None:  # a logged BLPOP could not be cancelled (`stuck_writes`)
            return True
        return is_paced and self._group.write_pacing.must_wait(self._group.proposals, now_ms)

    def check_room(self, size: int) -> None:
        self._group.persistence.disk.check_entry(size)

    def persist(self, persist: Persist) -> None:
        self._group.persistence.writer.write(
            persist, lambda error: self.scheduler.run(self.on_persisted, persist, error)
        )

    def on_persisted(self, persist: Persist, error: BaseException | None) -> None:
        """Continue after a journal write. Raises FatalError if it failed."""
        if error is not None:
            raise fatal_error_for(error, "writing to the journal (the Raft log on disk)")
        self._has_written()
        self._group.driver.persisted(persist.mark)

    def has_persisted(self) -> bool:
        before = self._requests
        self._requests = self.requests_seen()
        if before != self._requests:  # clients are active, so do not block the event loop for the disk
            return False
        if not self._group.persistence.writer.has_written():
            return False
        self._has_written()
        return True

    def _has_written(self) -> None:
        if self._group.persistence.disk.on_write():
            self._events.disk_changed()
        for callback in self._events.journal_written.callbacks:
            callback()

    # -- roles and members

    def set_draining(self, is_draining: bool) -> None:
        self._events.transfer_changed(is_draining)

    def transfer_ordered(self, target: str | None) -> None:
        self._events.transfer_ordered(target)

    def role_changed(self) -> None:
        group = self._group
        core = group.driver.core
        group.leading = group.driver.leading
        group.stats.role_changed(clock.wall_s(), core.role, core.term, core.leader)
        group.redirects.changed()
        before = self._led_term
        self._led_term = core.term if group.leading else 0
        if self._led_term != before:
            # Abort a script that runs in a thread, even a follower's read-only one. A new leader could apply
            # nothing until the script has finished.
            group.request_unpin(group.redirects.write_lost())
            if before:
                self._events.stepped_down()
        self._events.role_changed()
        follows = f" of {core.leader}" if core.leader and core.role is Role.FOLLOWER else ""
        log.info("term %d: %s%s", core.term, core.role.name.lower(), follows)

    def members_changed(self) -> None:
        group = self._group
        book = group.address_book
        core = group.driver.core
        index, applied = group.machine.membership
        was_removed = book.is_removed
        book.set_members(core.configuration, applied, group.relocation.source)
        group.membership.poll()
        group.links.cluster_id = applied.cluster_id
        group.links.learners = core.configuration.learners
        group.links.set_peers(book.peers, book.founders)
        if book.is_removed and not was_removed:
            if index:
                log.warning(
                    "%s is not a cluster member: rejecting all commands. Stop this node if it was removed "
                    "on purpose, or add it with `ironkv members add`",
                    group.settings.node.id,
                )
            else:
                log.info("%s is waiting to receive the cluster's data", group.settings.node.id)
