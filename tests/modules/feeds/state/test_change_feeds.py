"""The sample of change feeds for `test_tables`. Their behaviour is tested in `tests.modules.feeds`."""

from ironkv.modules.feeds.state.change_feeds import ChangeFeed, ChangeFeeds, FeedRule
from ironkv.state.types.stream_blocks import id_of


def sample() -> ChangeFeeds:
    rule = FeedRule(3, b"changes", (b"a:", b"b:"), 100, 1_024, (b"del", b"set"))
    return ChangeFeeds([ChangeFeed(rule, id_of(1_800_000_000_000, 7), 5, 1_800_000_000_000, b"group")])
