"""Feature level: the leader raises it as soon as all members support more (`keyspace.feature_level`)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ironkv.commands.scripting.effects import EFFECTS, FEATURE_LEVEL
from ironkv.keyspace import feature_level

if TYPE_CHECKING:
    from ironkv.node.replica import LocalReplica
    from ironkv.replication.batch import Batch
    from ironkv.resp.replies import Reply


class FeatureLevel:
    """Feature levels that the members support. Implements `replication.deferred_reply.ReplyReceiver`."""

    def __init__(self, replica: LocalReplica) -> None:
        self._replica = replica
        self.batch: Batch | None = None
        self.pending = 0

    def check(self) -> None:
        """Log a higher level if this node leads and all members support it.

        A new cluster does not wait for members that are away: they have no data that an older version could
        misread. The node calls this after it has applied entries, and a few times a second.
        """
        replica, keyspace, wanted = self._replica, self._replica.keyspace, feature_level.LEVEL
        if keyspace.feature_level >= wanted or self.pending or not replica.leading:
            return
        known = replica.links.feature_levels
        members = replica.driver.core.configuration.everybody - {replica.settings.node.id}
        if not keyspace.stamp_ms and replica.driver.settled:  # no batch was ever logged
            members &= known.keys()
        levels = {member: known.get(member, feature_level.LOWEST) for member in sorted(members)}
        keyspace.outdated_members = tuple(member for member, level in levels.items() if level < wanted)
        common = min([wanted, *levels.values()])
        if common > keyspace.feature_level:
            replica.proposals.write_effects(self, [EFFECTS, [[FEATURE_LEVEL, common]]])
            replica.wake()

    def deliver(self, replies: list[Reply]) -> None:
        """Count the replies: `check` looks at the state, and tries again."""
        self.pending -= len(replies)
