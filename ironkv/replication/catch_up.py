"""Catch-up: whether a node that has started still lacks entries that it may have applied before.

After a crash, a node applies its last entries only once a leader has confirmed them. With an empty directory,
it has none at all. Reads wait for a current state anyway. But the node checks logins against its own users,
which may lack even a password that was set long ago.
"""

from __future__ import annotations

from ironkv.replication.group import Group


class CatchUp:
    """Progress of this node after its start. Once it has caught up, `is_behind` stays False."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.is_behind = True
        self._is_confirming = False
        group.events.serving_changed.subscribe(self._check)
        group.events.raft_messages.subscribe(self._check)
        group.events.applied.subscribe(self._on_applied)
        group.cron.every(0.0, self._poll)

    def _on_applied(self, size: int) -> None:
        self._check()

    def _check(self) -> None:
        group = self._group
        if group.loading or not self.is_behind:
            return
        core, applied = group.driver.core, group.machine.applied
        if applied >= core.commit and not (core.recovering or group.is_replay(applied + 1)):
            self._end()

    def _poll(self) -> None:
        """Ask the leader, because a node stays `recovering` for as long as any other voter is away."""
        self._check()
        group = self._group
        if self.is_behind and not (group.loading or self._is_confirming) and group.driver.core.leader:
            self._is_confirming = True
            group.confirm(self._on_confirmed)

    def _on_confirmed(self, is_current: bool) -> None:
        self._is_confirming = False
        if is_current:
            self._end()

    def _end(self) -> None:
        self.is_behind = False
        self._group.events.raft_messages.unsubscribe(self._check)
        self._group.events.applied.unsubscribe(self._on_applied)
