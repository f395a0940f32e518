"""Relocation: lets a cluster continue after most or all of its addresses have changed.

The addresses are in the log, and only a leader can change the log. But nodes that dial the old addresses
never elect one. So after `ironkv relocate`, a node dials only the addresses of its settings. The next leader
logs these as an ordinary configuration with the same members, and from then on the log decides again.

Raft knows nodes only by their ids, so no choice of addresses can break its rules. That needs each id to run
only once, which is what the operator has declared (docs/decisions/0071-copies.md).
"""

from __future__ import annotations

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
    "(docs/guides/members.md#change-all-addresses)"
)


class RelocationEnv(Protocol):
    """What a relocation needs of its node."""

    @property
    def scheduler(self) -> Scheduler: ...

    @property
    def links(self) -> Links: ...

    @property
    def driver(self) -> Driver: ...

    def members_changed(self) -> None:
        """Update the address book and the connections."""


class Relocation:
    """Decision whether the log or the settings have the right addresses.

    The constructor raises FatalError.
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
        """Return whether this node may have an old address of a peer, and must reply where that peer calls.

        A node that began empty, or was down during a move, learns the new address only from entries, which
        the leader sends only after a reply. But a leader that this node has dialled before gets no such
        replies: if nobody can dial it any more, it must step down, because no request can be forwarded to it.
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
        """Return whether this node has all changes from before the move, applied and on its disk.

        The old nodes have stopped, so any leader was elected after the move. An entry of its term comes after
        all those changes.
        """
        driver = self._env.driver
        core = driver.core
        index, applied = driver.machine.membership
        has_caught_up = core.leader is not None and driver.applied_term == core.term
        return has_caught_up and applied == core.configuration and index <= core.durable_index

    def _is_outdated(self, members: Configuration, record: RelocationRecord) -> bool:
        """Return whether a configuration has addresses from before the move.

        Not every difference from the settings counts. If this node starts late, another member may have moved
        again, and the log is right about that one.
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
