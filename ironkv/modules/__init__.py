"""Modules: optional features such as JSON or search, each in its own folder. The core works without them.

The package `hooks` connects the modules to the core. Every module has the same layout, and leaves out what it
does not need:

    __init__.py   the declaration, `MODULE`
    DESIGN.md     how the module works, and why
    state/        data types and other replicated state, without any I/O
    commands/     commands and handlers, with their documentation in `command_docs.json`
    machine/      code that takes part in applying a log entry, such as a guard of writes
    node/         code that runs in a server process, such as INFO fields and metrics
    proxy/        code that runs in `ironkv proxy`
    cli/          subcommands of `ironkv`
    client/       helpers by which the tools talk to a cluster; `store/` has those for files
    checks.py     health checks for `ironkv doctor`

Unlike Redis modules, these are not plug-ins, and no setting turns one off. The reason is that any log entry
may use a module's commands, and every replica and every offline tool must be able to apply it. See
design/requests.md and design/recipes.md.
"""

NAMES: tuple[str, ...] = ("json", "search", "feeds", "shards", "archive", "migration", "bloom", "queues")
"""The modules of this build. Each comes after those that it needs. No other place in a node names one."""
