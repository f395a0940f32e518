"""Change feeds: rules that record the changes of keys in streams, in the same entry as the changes.

Read DESIGN.md, then `state`, `commands`, `machine` and `node`. `client` reads a feed and notices gaps.
"""

from ironkv.modules.module import Module

MODULE = Module(
    __name__,
    tables=["state.change_feeds:FEEDS"],
    commands=["commands.change_feeds"],
    recorders=["machine.change_recorder:ChangeRecorder"],
    parts=["node.part:FeedsPart"],
    metrics=["node.metrics:metrics"],
    checks=["checks:CHECKS"],
    subcommands=["cli:SUBCOMMANDS"],
    listings=["cli.listing:LISTING"],
)
