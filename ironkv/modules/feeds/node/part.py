"""Connects change feeds to a node: creates their components, and reports their status."""

from typing import Any

from ironkv.modules.feeds.node.reports import ChangeFeedReports
from ironkv.modules.feeds.node.surcharge import RecordSurcharge
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.resp.quoting import quoted
from ironkv.server.server import Server


class FeedsPart(ModulePart):
    """Admission and reports. The records themselves are made by the state machine."""

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        self.surcharge = RecordSurcharge(server)
        self.change_feeds = ChangeFeedReports(server)

    def stats(self) -> dict[str, Any]:
        return {
            "change_feeds": [
                {
                    "db": each.rule.database,
                    "stream": quoted(each.rule.stream)[1:-1],
                    "length": each.length,
                    "missed": each.missed,
                }
                for each in self.change_feeds.status()
            ]
        }

    def console_data(self) -> dict[str, Any]:
        return {
            "change_feed_rules": [
                {
                    "db": each.rule.database,
                    "stream": each.rule.stream,
                    "prefixes": list(each.rule.prefixes),
                    "events": list(each.rule.events),
                    "values": each.rule.value_bytes,
                    "maxlen": each.rule.maxlen,
                    "length": each.length,
                    "groups": each.groups,
                    "missed": each.missed,
                    "group_behind": each.group_behind,
                    "dropping": each.is_dropping,
                }
                for each in self.change_feeds.status()
            ],
        }
