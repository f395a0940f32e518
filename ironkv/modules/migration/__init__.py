"""Migration from Redis: copies the data of a running server or of its files, and exports data back.

The Redis server from which the cluster copies is called the *source*. Start with DESIGN.md, then read
`state`, `commands`, `node`, `proxy` and `cli`. The rest of IronKV sees a migration only through the interface
`Upstream`.
"""

from ironkv.hooks.module import Module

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
