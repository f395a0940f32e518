"""Edited users: the cluster adopts the users of the settings once a majority of the voters has the same ones.

The cluster remembers the users that it last took from the settings (`Tables.settings_users`). A node whose
settings have others sends them to the leader, as a *vote*. With a majority of equal votes, the leader works
out the changes (`user_edits`) and logs them. So an edit takes effect during a rolling restart, whichever node
leads, and one node with old settings undoes nothing. Nor does a majority of such nodes, as after a change of
members or `ironkv recover`: the cluster remembers which settings it has left behind, and returns to them only
if they are an edit on one of the voters (`LastAdopted`).

A restore is adopted in the same way. Until then, each node already checks its clients against its own
settings (`Accounts.defined`), so that a password of the backup does not work even for a moment.
"""

import logging
from collections import defaultdict
from dataclasses import replace
from math import inf
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.settings.ballot import Ballot
from ironkv.features.settings.last_adopted import LastAdopted
from ironkv.raft.voters import majority
from ironkv.replication.members.lineage import Lineage
from ironkv.replication.peers.channel import PeerMessage
from ironkv.resp.quoting import decode_text
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.acl.user_edits import (
    adopt,
    are_of_restore,
    digests_of,
    is_adopted,
    is_left_behind,
    with_outvoted,
    would_open,
)
from ironkv.state.commands.scripting.effects import SETTINGS_USERS
from ironkv.state.commands.table import Args, Command
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.machine.items import Effects
from ironkv.state.tables.feature_level import EDITED_USERS
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.settings_users import NO_USERS, SettingsUsers
from ironkv.state.tables.table import Table
from ironkv.state.tables.users import DEFAULT_NAME, DEFAULT_USER, User

log = logging.getLogger(__name__)

FILE: Final = "adopted-users"
POLL_S: Final = 0.1
PATIENCE_S: Final = 5.0
"""Seconds after an election for which a change of users waits for a restore's users, before it is refused."""
NAMES_SHOWN: Final = 10
RESTORE_PENDING: Final = (
    "TRYAGAIN the restored cluster has not adopted the users of its settings yet. Start all nodes with the "
    "same users and requirepass"
)


class UsersVote(PeerMessage, tag=47):
    """What the sender's settings say about users, as `SettingsUsers.plain`."""

    settings: list[Any]
    is_saved: bool = False
    """Whether ACL SAVE has written the users, so that they are no edit."""
    had: tuple[bytes, ...] = ()
    """The sender's `LastAdopted.digests`."""


class _NodeUsers(NamedTuple):
    settings: SettingsUsers
    is_saved: bool
    had: tuple[bytes, ...]


def _read(vote: UsersVote) -> _NodeUsers:
    return _NodeUsers(SettingsUsers.from_plain(vote.settings), vote.is_saved, vote.had)


class AwaitingRestoredUsers(Gate):
    """Holds back changes of users until a restored cluster has adopted its settings over them."""

    __slots__ = ("is_overdue",)

    def __init__(self) -> None:
        self.is_overdue = False

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        sets_password = command.name == "CONFIG|SET" and b"requirepass" in b" ".join(args[2::2]).lower()
        if not (command.changes_users or sets_password):
            return command
        return CommandError(RESTORE_PENDING) if self.is_overdue else None


class EditedUsers(Feature, Observer):
    """Votes for the users of this node's settings, and at the leader logs those of a majority."""

    def __init__(self, server: Server, authorizer: Authorizer, lineage: Lineage) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self._accounts = authorizer.accounts
        self._lineage = lineage
        self._last_adopted = LastAdopted(self.group.persistence.directory.path / FILE)
        self._ballot = Ballot(self.group, UsersVote, self._own_message, _read)
        self._is_saved = False
        """Whether this node's vote has the users of an ACL SAVE."""
        self._expected: dict[bytes, User] | None = None
        """Cached result of `_expected_users`."""
        self._role_changed_at_s = inf
        self._gate = AwaitingRestoredUsers()
        self._may_differ = True
        """False while the cluster is known to have adopted this node's settings."""
        self.keyspace.observers.add(self, tables=[Tables.users, Tables.settings_users])
        self.group.events.role_changed.subscribe(self._on_role_change)
        self.group.cron.every(POLL_S, self._poll)
        authorizer.expected_users.provide(self._expected_users)
        self._follow_restore()

    def table_changed(self, table: Table[Any]) -> None:
        self._may_differ = True
        self._expected = None
        self._follow_restore()
        if table is Tables.settings_users:  # the node may be stopped before the next poll
            self.group.scheduler.call_soon(self._compare)

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is Cause.SNAPSHOT and self._lineage.restore_id:  # it may skip changes of users
            self._forget_restore()
            self._follow_restore()

    def note_saved(self, users: dict[bytes, User]) -> None:
        """Vote for the users that ACL SAVE has written.

        If that vote came only with the next start, it would undo the commands in between.
        """
        self._accounts.note_saved(users)
        self._is_saved = True
        self._may_differ = True
        for peer in self.group.reachable():  # a former leader may still hold this node's earlier vote
            self._ballot.send(peer)
        self._poll()

    # -- the votes

    def _is_in_force(self) -> bool:
        """Return whether this Raft group adopts settings. With shards, only the first one does."""
        sharding = self.keyspace.slot_ownership
        is_first = sharding is None or sharding.is_first
        return is_first and not self.group.loading and self.keyspace.feature_level >= EDITED_USERS

    def _is_adopted(self, settings: SettingsUsers) -> bool:
        tables = self.keyspace.tables
        return is_adopted(tables.users, tables.settings_users, settings)

    def _is_left_behind(self, vote: _NodeUsers) -> bool:
        tables = self.keyspace.tables
        return not vote.is_saved and is_left_behind(
            tables.users, tables.settings_users, vote.settings, vote.had
        )

    @property
    def _own_vote(self) -> _NodeUsers:
        return _NodeUsers(self._accounts.of_settings, self._is_saved, tuple(self._last_adopted.digests))

    def _own_message(self) -> UsersVote:
        settings, is_saved, had = self._own_vote
        return UsersVote(settings.plain(), is_saved, had)

    def _expected_users(self) -> dict[bytes, User] | None:
        """Return the users after the edit that this node has just started with, or None without such an edit.

        After a restart of all nodes, the votes take a moment. Until then, the new password must not get
        WRONGPASS, and the removed one must not work.
        """
        if not self._ballot.expects_adoption or not self._is_in_force():
            return None
        tables = self.keyspace.tables
        if not tables.users or self._is_saved:
            return None
        if self._expected is None:
            own = self._accounts.of_settings
            adopted = tables.settings_users
            has_other_password = own.requirepass and adopted.requirepass not in (None, own.requirepass)
            is_edit = adopted.users not in (None, own.users) or has_other_password
            if is_edit and not self._is_left_behind(self._own_vote):
                self._expected, _ = adopt(tables.users, adopted, own)
        return self._expected

    def _compare(self) -> None:
        """Notice that the cluster has adopted this node's settings."""
        own = self._accounts.of_settings
        # Until this node has caught up, its state may be older than the file of `LastAdopted`.
        is_due = self._may_differ and self._is_in_force() and not self.server.catch_up.is_behind
        if is_due and self._is_adopted(own):
            self._may_differ = False
            if (adopted := self.keyspace.tables.settings_users) != NO_USERS:
                self._last_adopted.record(digests_of(adopted))

    def _poll(self) -> None:
        self._follow_restore()
        self._ballot.note_leader()
        if not self._is_in_force():
            return
        self._compare()
        if self._may_differ:
            self._ballot.vote_if_due()
        if (self._may_differ or self._ballot.votes) and self._ballot.may_count:
            self._count_votes()

    def _count_votes(self) -> None:
        ballot = self._ballot
        ballot.votes = {
            peer: vote for peer, vote in ballot.votes.items() if not self._is_adopted(vote.settings)
        }
        votes = {**ballot.votes, self.settings.node.id: self._own_vote}
        # A node that has joined since a restore does not know the restore's id.
        restore_id = max(vote.settings.restore_id for vote in votes.values())
        voters = ballot.voters
        votes_for = defaultdict[SettingsUsers, list[_NodeUsers]](list)
        for node, vote in votes.items():
            if node in voters:
                wanted = replace(vote.settings, restore_id=restore_id)
                votes_for[wanted].append(vote._replace(settings=wanted))
        for wanted, equal in votes_for.items():
            if len(equal) < majority(len(voters)) or self._is_adopted(wanted):
                continue
            if not all(map(self._is_left_behind, equal)):
                is_saved = sum(vote.is_saved for vote in equal) >= majority(len(voters))
                self._log_adoption(wanted, is_alone=len(voters) == 1, is_saved=is_saved)

    def _log_adoption(self, wanted: SettingsUsers, *, is_alone: bool, is_saved: bool) -> None:
        current = self.keyspace.tables.users
        before = self.keyspace.tables.settings_users
        # The cluster has had saved users already. As an edit, they would undo the commands since ACL SAVE.
        users, adopted = adopt(current, replace(before, users=wanted.users) if is_saved else before, wanted)
        names = sorted(name for name in {*current, *users} if current.get(name) != users.get(name))
        changes = []
        for name in names:
            old = current[name].image if name in current else None
            changes.append([name, old, users[name].plain() if name in users else None])
        effects = [[SETTINGS_USERS, with_outvoted(before, adopted, is_alone=is_alone).plain(), changes]]
        self.server.admission.submit(self._ballot.entry, Effects(effects), need=Need.NOTHING)
        if not self._ballot.entry.pending:
            return
        is_protected = users.get(DEFAULT_NAME, DEFAULT_USER) != DEFAULT_USER
        if is_protected and would_open(wanted) and before.users and not would_open(before):
            log.warning(
                "the settings of most nodes no longer protect the user `default`. Have they started without "
                "their settings file? `default` stays as it is. To let everybody in, use ACL SETUSER default"
            )
        if names:
            log.info(
                "adopting the users that most nodes have in their settings, which changes or deletes: %s",
                ", ".join(map(decode_text, names[:NAMES_SHOWN])),
            )

    # -- a restore

    def _on_role_change(self) -> None:
        self._role_changed_at_s = inf

    def _forget_restore(self) -> None:
        self._lineage.forget_restore()
        self._authorizer.forget_restore()

    def _follow_restore(self) -> None:
        # A log of a lower level has the adoption of a restore as ordinary ACL commands. A later command that
        # returns to the backup's users would make the restore look new.
        restore_id = self._lineage.restore_id
        is_unrecorded = restore_id and not self.group.loading and self.keyspace.feature_level < EDITED_USERS
        users = self.keyspace.tables.users
        if is_unrecorded and users and not are_of_restore(users, restore_id):
            self._forget_restore()
        clients = self.server.clients
        if not self._accounts.is_restore_pending:
            clients.open_gate(self._gate)
            return
        clients.close_gate(self._gate)
        self._may_differ = True
        now_s = self.group.cron.now_s
        self._role_changed_at_s = min(self._role_changed_at_s, now_s)
        self._gate.is_overdue = now_s - self._role_changed_at_s >= PATIENCE_S
        if self._gate.is_overdue:
            clients.release(self._gate)

    @reports("health")
    def _health(self) -> Fields:
        tables = self.keyspace.tables
        own = self._accounts.of_settings
        if self._accounts.is_restore_pending:
            if self._gate.is_overdue and not self.group.loading:
                yield "users_not_adopted", "restore"
        elif self._is_in_force() and tables.users:
            adopted = tables.settings_users
            is_behind = self._is_left_behind(self._own_vote)
            if adopted.users in (None, own.users) and not is_behind:
                return
            kept = {user.name for user in own.users or ()} | {DEFAULT_NAME}
            remaining = tuple(
                user for user in adopted.users or () if user.name in kept or user.name in tables.users
            )
            # Once ACL DELUSER has deleted the users that these settings lack, nothing is left to adopt.
            if remaining != adopted.users and {*remaining, DEFAULT_USER} == {
                *(own.users or ()),
                DEFAULT_USER,
            }:
                return
            yield "users_not_adopted", "edit"
            former = [decode_text(user.name) for user in remaining if user.name not in kept]
            if is_behind and former:
                yield "users_only_in_former_settings", " ".join(former[:NAMES_SHOWN])
