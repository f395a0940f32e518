"""Reports the status of change feeds in INFO, the metrics and the web console.

This module only reads. The records of the feeds are written while log entries are applied, by
`modules.feeds.machine.change_recorder`.
"""

from typing import Final, NamedTuple

from ironkv.modules.feeds.state.change_feeds import FEEDS, NAME_MAX, ChangeFeed, FeedRule
from ironkv.resp.quoting import quoted
from ironkv.server.feature import Feature, reports
from ironkv.server.server import Fields
from ironkv.state.types.stream_blocks import ID_MAX
from ironkv.state.types.streams import Stream

RECENT_MS: Final = 600_000
"""Time for which a group counts as behind after it has missed a record, even if it has caught up since."""


class FeedStatus(NamedTuple):
    """One feed as this node has it. All of it follows from the replicated state."""

    rule: FeedRule
    length: int
    """Entries of the stream."""
    groups: int
    missed: int
    """Records that were trimmed before every group had read them, since the rule was created."""
    group_behind: bytes | None
    """Name of a group that has recently missed records, and still exists."""
    is_dropping: bool
    """Whether records are dropped, because the stream's key has another type or its ids are used up."""


class ChangeFeedReports(Feature):
    """Reports about the change feeds of this cluster or shard."""

    def status(self) -> list[FeedStatus]:
        """Return the status of each feed, ordered by database and stream."""
        return [*map(self._status_of, FEEDS.of(self.keyspace))]

    def _status_of(self, feed: ChangeFeed) -> FeedStatus:
        rule = feed.rule
        stream = self.keyspace.database(rule.database).look_at(rule.stream, as_logged=True)
        if type(stream) is not Stream:
            return FeedStatus(rule, 0, 0, feed.missed, None, is_dropping=stream is not None)
        group_behind = None
        is_recent = feed.missed > 0 and self.group.leader_time_ms() < feed.missed_at_ms + RECENT_MS
        if is_recent and any(name[:NAME_MAX] == feed.missed_by for name in stream.groups):
            group_behind = feed.missed_by
        is_dropping = stream.last_id == ID_MAX
        return FeedStatus(rule, len(stream), len(stream.groups), feed.missed, group_behind, is_dropping)

    @reports("health")
    def _feeds(self) -> Fields:
        """Yield the figures of each feed. Names have fields of their own, because they may contain commas."""
        for number, each in enumerate(self.status()):
            figures = (
                f"db={each.rule.database},length={each.length},maxlen={each.rule.maxlen},"
                f"groups={each.groups},missed={each.missed},dropping={int(each.is_dropping)}"
            )
            yield f"changefeed{number}", figures
            yield f"changefeed{number}_stream", quoted(each.rule.stream)
            if each.group_behind is not None:
                yield f"changefeed{number}_group_behind", quoted(each.group_behind)
