"""The search module: indexes over hashes and JSON documents, and the FT.* commands of Redis 8.

Start with DESIGN.md. Then read `modules.search.state.indexes` (the definitions of indexes), `commands` (the
command handlers), the rest of `state` (the query engine) and `node` (background indexing).
"""

from ironkv.hooks.module import Module

MODULE = Module(
    __name__,
    needs=["json"],
    tables=["state.indexes:INDEXES"],
    commands=[
        "commands.definitions",
        "commands.drop",
        "commands.index_info",
        "commands.queries",
        "commands.unsupported",
    ],
    acl_categories=["search"],
    redis_modules={"search": 80002},
    redis_libraries=["redisearch", "search", "valkeysearch"],
    # All changes of an index pass through `contents` and `indexer`.
    interruptible={"commands": True, "state": True, "state.contents": False, "state.indexer": False},
    parts=["node.part:SearchPart"],
    info_sections=["Search"],
    metrics=["node.metrics:metrics"],
    console_routes=["node.index_browser:ROUTES"],
    checks=["checks:CHECKS"],
)
