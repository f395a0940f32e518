"""Queues: finds the job queues among the keys, shows their backlogs, and says when one is stuck.

The module only reads. The leader samples the keys from time to time, so a request costs nothing, and nothing
is added to the log or to a stored format.

Read DESIGN.md, then `state` and `node`.
"""

from ironkv.hooks.module import Module

MODULE = Module(
    __name__,
    parts=["node.part:QueuesPart"],
    long_info_sections=["Queues"],
    metrics=["node.metrics:metrics"],
    checks=["checks:CHECKS"],
    subcommands=["cli:SUBCOMMANDS"],
    listings=["cli.listing:LISTING"],
)
