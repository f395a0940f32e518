"""Feature level: turns on new commands and log formats once every member runs a version that supports them.

The *feature level* is a number in the replicated state (`state.tables.feature_level`). Each node tells its
peers the highest level that its version supports. The leader logs a higher level as soon as all members
support it, for example at the end of a rolling upgrade.
"""

from __future__ import annotations

from ironkv.raft.messages import BATCH
from ironkv.replication.events import Event
from ironkv.replication.group import STORAGE_INTERVAL_S, Group
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.state.commands.costs.model import FREE
from ironkv.state.commands.scripting.effects import FEATURE_LEVEL
from ironkv.state.machine.items import Effects
from ironkv.state.tables import feature_level


class FeatureLevel(ReplyReceiver):
    """Feature levels that the members support."""

    def __init__(self, group: Group) -> None:
        super().__init__()
        self._group = group
        self._has_checked = False
        """Whether this node has compared the members' levels since it became the leader."""
        self.changed: Event[[]] = Event()
        """`may_rise_soon` may have changed."""
        group.events.role_changed.subscribe(self._on_role_change)
        group.events.applied.subscribe(self._on_applied)
        group.cron.every(STORAGE_INTERVAL_S, self.check)

    @property
    def may_rise_soon(self) -> bool:
        """Whether this node leads, and has either logged a higher level or is still to decide about that."""
        if not self._group.leading or self._group.keyspace.feature_level >= feature_level.LEVEL:
            return False
        return self.pending > 0 or not self._has_checked

    def _on_role_change(self) -> None:
        self._has_checked = False
        if self._group.leading and self._group.keyspace.feature_level < feature_level.OLDEST:
            # This subscriber comes before all that log anything. So the level is the leader's first item, and
            # no write is applied below `OLDEST`.
            self._raise()
        self.changed()

    def _on_applied(self, size: int) -> None:
        if self._group.keyspace.feature_level < feature_level.LEVEL:
            self.check()
        else:  # the level never falls
            self._group.events.applied.unsubscribe(self._on_applied)
            self.changed()

    def check(self) -> None:
        """Log a higher level if this node leads and all members support it."""
        group = self._group
        if group.leading and group.keyspace.feature_level < feature_level.LEVEL and not self.pending:
            self._raise()
            self.changed()

    def _raise(self) -> None:
        """Log the highest level that all members support, if it is above the cluster's current level.

        A member that has not reported its level normally counts as running the oldest supported version. Only
        a new cluster, which has never logged a write, ignores such members, so that it can start at the
        newest level while a node is still missing.
        """
        group = self._group
        keyspace = group.keyspace
        wanted = feature_level.LEVEL
        known = group.links.feature_levels
        members = group.driver.core.configuration.everybody - {group.settings.node.id}
        if self._is_new_cluster():
            members &= known.keys()
        levels = {member: known.get(member, feature_level.OLDEST_PEER) for member in sorted(members)}
        keyspace.note_outdated_members(member for member, level in levels.items() if level < wanted)
        common = min([wanted, *levels.values()])
        if common > keyspace.feature_level:
            group.submit_item(self, Effects([[FEATURE_LEVEL, common]]), FREE)
        self._has_checked = True

    def _is_new_cluster(self) -> bool:
        """Return whether no batch was ever logged."""
        group = self._group
        if group.keyspace.stamp_ms:
            return False
        log = group.driver.core.log
        unapplied = range(group.machine.applied + 1, log.last_index + 1)
        return all(log.slice(index, index, 0)[0].kind is not BATCH for index in unapplied)
