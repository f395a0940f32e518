"""Tracks whether a node that has just started is still missing entries that it may have applied before.

After a crash, a node only applies its last entries again once a leader has confirmed that they are committed.
A node with an empty directory has no entries at all. That is harmless for reads, which wait until the data is
current. But logins are checked against the node's own copy of the ACL users, and until the node has caught
up, that copy may be missing even a password that was set long ago.
"""

from typing import Final

from ironkv.raft.messages import BATCH
from ironkv.replication.events import Event
from ironkv.replication.group import Group
from ironkv.replication.reads.freshness_checks import FreshnessChecks
from ironkv.state.commands.scripting.effects import EFFECTS, FIRST_USERS, SETTINGS_USERS
from ironkv.state.commands.transactions import EXEC
from ironkv.state.machine import entry_codec
from ironkv.state.tables.users import DEFAULT_NAME

READ_BYTES: Final = 1 << 20
"""Bytes of the journal that are read at a time."""


class StartupCatchUp:
    """Progress of this node after its start. Once it has caught up, `is_behind` stays False."""

    def __init__(self, group: Group, freshness_checks: FreshnessChecks) -> None:
        self._group = group
        self._freshness_checks = freshness_checks
        self.is_behind = True
        self.may_lack_password = False
        """Whether the node is behind, and has only just joined or has not applied a change of `default`."""
        self.ended: Event[[]] = Event()
        group.events.serving_changed.subscribe(self._on_recovered)
        group.events.raft_messages.subscribe(self._check)
        group.events.applied.subscribe(self._on_applied)
        group.cron.every(0.0, self._check)
        # `_check` alone is not enough, because a node stays `recovering` while any other voter is down.
        freshness_checks.advanced.subscribe(self._end)

    def _on_recovered(self) -> None:
        group = self._group
        if not group.loading:
            group.events.serving_changed.unsubscribe(self._on_recovered)
            self.may_lack_password = self._has_just_joined() or self._journal_changes_default_user()
            self._check()

    def _has_just_joined(self) -> bool:
        """Return whether this node has joined a running cluster, and has not received its log yet.

        Other empty nodes do not count, because they cannot tell whether their cluster is new. Only a join
        stores the members' addresses in an empty directory.
        """
        return self._group.driver.core.recovering and bool(self._group.persistence.directory.first.addresses)

    def _journal_changes_default_user(self) -> bool:
        journal = self._group.persistence.journal
        index = self._group.machine.applied + 1
        while index <= journal.last_index:
            for entry in journal.entries(index, journal.last_index, READ_BYTES):
                index += 1
                if entry.kind is BATCH and DEFAULT_NAME in entry.data:
                    _, items = entry_codec.decode(entry.data)
                    if any(map(_changes_default_user, items)):
                        return True
        return False

    def _on_applied(self, size: int) -> None:
        self._check()

    def _check(self) -> None:
        group = self._group
        if group.loading or not self.is_behind:
            return
        core = group.driver.core
        applied = group.machine.applied
        if applied >= core.commit and not (core.recovering or group.is_replay(applied + 1)):
            self._end()

    def _end(self) -> None:
        self.is_behind = False
        self.may_lack_password = False
        self._group.events.raft_messages.unsubscribe(self._check)
        self._group.events.applied.unsubscribe(self._on_applied)
        self._freshness_checks.advanced.unsubscribe(self._end)
        self.ended()


def _changes_default_user(item: entry_codec.Item) -> bool:
    """Return whether an item changes the default user. CONFIG SET requirepass is logged as ACL SETUSER."""
    if isinstance(item, int):
        return False
    if item[0] == EXEC:
        return any(map(_changes_default_user, item[2]))
    if item[0] == EFFECTS:
        return any(map(_changes_default_user, item[1]))
    if item[0] == FIRST_USERS:
        return True
    if item[0] == SETTINGS_USERS:
        return any(change[0] == DEFAULT_NAME for change in item[2])
    return item[0] == b"ACL" and item[2:3] == [DEFAULT_NAME]
