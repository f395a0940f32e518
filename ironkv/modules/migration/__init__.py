"""Migration: takes over the data of Redis, from a running server or from its files, and writes it back.

Read DESIGN.md, then `state`, `commands`, `node`, `proxy` and `cli`. The core knows a source only as an
`Upstream`.
"""

from ironkv.modules.module import Module

MODULE = Module(
    __name__,
    needs=["json", "search", "feeds", "shards", "archive"],
    tables=["state.migration:MIGRATION", "state.switch:SWITCH"],
    commands=["commands.follow"],
    write_guards=["commands.follow:GUARD"],
    parts=["node.part:MigrationPart"],
    info_sections=["Migration"],
    metrics=["node.metrics:metrics"],
    proxy_options=["cli.relay_options"],
    checks=["checks:CHECKS"],
    subcommands=["cli:SUBCOMMANDS"],
)
