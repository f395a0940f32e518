"""Change feeds: record every change of selected keys in a stream, exactly once and in order.

CHANGEFEED CREATE defines a *rule*, such as "record the keys with the prefix `user:` in the stream `changes`".
Each change of such a key then appends a *record* to the stream. The replicas append the record while they
apply the log entry with the change, so a failover can neither lose nor repeat it.

Read DESIGN.md, then `state`, `commands`, `machine` and `node`. `client` has a reader that notices missed
records.
"""

from ironkv.hooks.module import Module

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
