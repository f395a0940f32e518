"""Modules: the optional features, each in one folder. A reader of the core may skip all of them.

    module     what a module declares: the hooks that the core offers
    registry   how the core finds what the modules have declared

Every module has the same layout, and leaves out what it does not need:

    __init__.py   `MODULE`, which names the module's parts for each hook
    DESIGN.md     how the module works, and why
    state/        value types, tables, and all else that only computes
    commands/     commands and handlers, with their documentation in `command_docs.json`
    node/         what runs in a node: features, gates, metrics
    proxy/        what runs in `ironkv proxy`
    cli/          subcommands of `ironkv`
    checks.py     checks of the doctor

Modules are folders, not plug-ins. Every replica and every offline tool must be able to apply every entry, so
no setting turns a module off. See docs/decisions/0067-modules.md and docs/internals/recipes.md.
"""

NAMES: tuple[str, ...] = ("json", "search", "feeds", "shards", "archive", "migration", "bloom")
"""The modules of this build. Each comes after those that it needs. No other place in a node names one."""
