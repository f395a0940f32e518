"""The rules of change feeds in the overview of `ironkv dump`."""

from typing import Final

from ironkv.cli.offline.state_listing import StateListing
from ironkv.cli.output import shown
from ironkv.modules.feeds.state.change_feeds import FEEDS
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.types.stream_blocks import id_text


def overview(keyspace: Keyspace) -> dict[str, dict[str, str]]:
    """Return the section `change feeds` of an overview; nothing without rules."""
    section = {}
    for feed in FEEDS.of(keyspace):
        rule = feed.rule
        words = [f"PREFIX {shown(prefix)}" for prefix in rule.prefixes]
        words += f"MAXLEN {rule.maxlen}", f"VALUES {rule.value_bytes}"
        if rule.events:
            words += "EVENTS", *map(shown, rule.events)
        last_id = id_text(feed.last_id).decode()
        section[f"db{rule.database} {shown(rule.stream)}"] = f"{' '.join(words)}; last id {last_id}"
    return {"change feeds": section} if section else {}


LISTING: Final = StateListing(overview)
