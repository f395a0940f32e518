"""Queues: finds the job queues among the keys, shows their backlogs, and says when one is stuck.

The leader samples the keys from time to time, so a request costs nothing, and nothing is added to the log or
to a stored format. The module writes only if an operator removes a job in the console. A leader that is
nearly full also asks it about each write, so that a full queue can drain.

Read DESIGN.md, then `state` and `node`.
"""

from ironkv.hooks.module import Module

MODULE = Module(
    __name__,
    parts=["node.part:QueuesPart"],
    long_info_sections=["Queues"],
    metrics=["node.metrics:metrics"],
    console_routes=["node.job_routes:ROUTES"],
    checks=["checks:CHECKS"],
    subcommands=["cli:SUBCOMMANDS"],
    listings=["cli.listing:LISTING"],
)
