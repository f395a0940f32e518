"""Relocation: lets a cluster continue after most or all of its nodes have moved to new addresses.

The members' addresses are stored in the Raft log, and only a leader can change the log. But nodes that keep
connecting to the old addresses never elect a leader. So the operator runs `ironkv relocate` on each node,
after which the node uses only the addresses in its settings. The next leader logs these addresses as an
ordinary configuration with the same members. From then on, the addresses in the log apply again.

Raft identifies nodes only by their ids, so changing addresses is safe as long as no id runs twice. By running
the command, the operator declares that the nodes at the old addresses are gone
(design/raft-and-disks.md).
"""

import contextlib
import logging
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol

from ironkv.errors import NotAvailable
from ironkv.raft.configuration import Configuration
from ironkv.replication.members.address_book import AddressBook, AddressSource
from ironkv.storage.relocation_record import RelocationRecord, read_relocation, remove_relocation

if TYPE_CHECKING:
    from ironkv.replication.driver import Driver
    from ironkv.replication.peers.links import Links
    from ironkv.replication.scheduler import Scheduler

log = logging.getLogger(__name__)

HOW_TO_RELOCATE: Final = (
    "If most or all nodes were moved, and will never run at their old addresses again, stop each node, run "
    "`ironkv relocate SETTINGS_FILE`, and start it again; that loses no data "
    "(docs/members.md#change-all-addresses)"
)


class RelocationEnv(Protocol):
    """The services of the node that `Relocation` uses."""

    @property
    def scheduler(self) -> Scheduler: ...

    @property
    def links(self) -> Links: ...

    @property
    def driver(self) -> Driver: ...

    def members_changed(self) -> None:
        """Update the address book and the connections."""


class Relocation:
    """Decides whether this node takes its peers' addresses from the log or from the settings.

    The constructor reads the file that `ironkv relocate` has left, and raises FatalError if that fails.
    """

    def __init__(self, env: RelocationEnv, me: str, book: AddressBook, directory: Path) -> None:
        self._env = env
        self._me = me
        self._book = book
        self._directory = directory
        self._record = read_relocation(self._directory)
        # The declaration holds for one address. It must not admit a copy that is made in the meantime.
        if self._record is not None and self._record.own != self._book.own:
            self._record = None

    @property
    def is_active(self) -> bool:
        """Whether the operator has declared new addresses, which the log may not contain yet."""
        return self._record is not None

    @property
    def source(self) -> AddressSource:
        """Source from which the address book must take the addresses now."""
        if self.is_active:
            return AddressSource.ONLY_SETTINGS
        # A node that began empty first receives old entries or an old snapshot. Their addresses may be from
        # before a move.
        if self._env.driver.core.recovering:
            return AddressSource.SETTINGS
        return AddressSource.LOG

    def may_have_moved(self, peer: str) -> bool:
        """Return whether this node's address for `peer` may be outdated.

        A node normally sends only on connections that it has opened itself. But with an outdated address for
        the leader, it could never reply, and would never get the log entries with the new address. So if the
        result is True and `peer` cannot be reached, this node replies on the connection that `peer` has
        opened.

        The result is True while this node is catching up from an empty directory. It is also True for a
        leader that this node has never reached, for example because this node was down during a move.

        It is False for a leader that was reachable before and no longer accepts connections. This node cannot
        forward its clients' requests to such a leader, so a different leader would be better. By sending no
        replies, this node helps to make that leader step down.
        """
        core = self._env.driver.core
        return core.recovering or (peer == core.leader and peer not in self._env.links.ever_dialled)

    def poll(self) -> None:
        """Log the new addresses if this node leads, and return to those of the log when it has them."""
        env = self._env
        if self._record is not None and self._knows_newest_members():
            members = env.driver.core.configuration
            if not self._is_outdated(members, self._record):
                remove_relocation(self._directory)
                self._record = None
                log.info("the relocation is complete")
            elif env.driver.leading and self._relocated(members) != members:
                with contextlib.suppress(NotAvailable):  # the next call tries again
                    env.driver.change(self._relocated)
        if self._book.source is not self.source:
            env.scheduler.guard(env.members_changed)

    def _knows_newest_members(self) -> bool:
        """Return whether this node has applied and stored all membership changes from before the move.

        That is certain once the node has applied an entry of the current leader's term. The nodes at the old
        addresses have stopped, so this leader was elected after the move, and its entries follow all earlier
        changes.
        """
        driver = self._env.driver
        core = driver.core
        index, applied = driver.machine.membership
        has_caught_up = core.leader is not None and driver.applied_term == core.term
        return has_caught_up and applied == core.configuration and index <= core.durable_index

    def _is_outdated(self, members: Configuration, record: RelocationRecord) -> bool:
        """Return whether the configuration `members` still has an address from before the move.

        This node's own address is outdated if it differs from the settings. For another member, a difference
        is not enough: if this node starts late, that member may have moved a second time, and the log is then
        right. So its address must also be among the old addresses in `record`, the file that `ironkv
        relocate` has written.
        """
        return any(
            node == self._me or (node, where) in record.old
            for node, where in members.addresses
            if where != self._book.configured.get(node)
        )

    def _relocated(self, members: Configuration) -> Configuration:
        """Return the configuration with the addresses of the settings, and none of former founders."""
        kept = tuple((node, where) for node, where in members.addresses if node in members.everybody)
        return replace(members, addresses=kept).located(self._book.addresses)

    def advice(self) -> str:
        """Return what to do if this node may reach no leader because the log has old addresses; else ""."""
        env = self._env
        leader = env.driver.core.leader
        if env.driver.leading or (leader is not None and env.links.online(leader)):
            return ""
        voters = self._book.rules.voters
        moved = sorted(
            node
            for node, where in self._book.addresses.items()
            if node in voters
            and self._book.configured.get(node, where) != where
            and not env.links.online(node)
        )
        # A few differences are normal, because the settings need no change when a member is replaced.
        if 2 * len(moved) <= len(voters):
            return ""
        return (
            f"the settings and the cluster's log have different addresses for {', '.join(moved)}. "
            f"{HOW_TO_RELOCATE}"
        )
