"""Connects search to a node: creates its components, and reports their status."""

from typing import Any, Final

from ironkv.features.pause import PausedForTransfer
from ironkv.modules.search.node.backlog import IndexBacklog
from ironkv.modules.search.node.config import SearchConfig
from ironkv.modules.search.node.cursors import Cursors
from ironkv.modules.search.node.indexing import Indexing
from ironkv.node.features import Features
from ironkv.node.module_part import ModulePart, ModuleParts
from ironkv.server.server import Server

SHOWN_PREFIXES: Final = 3


class SearchPart(ModulePart):
    """Indexing, cursors and settings."""

    gates = frozendict({IndexBacklog: PausedForTransfer})  # waits

    def __init__(self, server: Server, features: Features, earlier: ModuleParts) -> None:
        self.indexing = Indexing(server)
        self.cursors = Cursors(server, features.authorizer)
        features.warm_up.wait_for(self.indexing.builds, self.indexing.build_progress)
        self.config = SearchConfig(server, features.config)

    def stats(self) -> dict[str, Any]:
        status = self.indexing.status()
        return {"search": status._asdict() | {"indexes": [each._asdict() for each in status.indexes]}}

    def console_data(self) -> dict[str, Any]:
        # The page pairs these with the figures of `stats`, which have the same order.
        definitions = [each.definition for each in self.indexing.indexer.indexes.values()]
        rules = [
            {"name": each.name, "on": each.on, "prefixes": each.prefixes[:SHOWN_PREFIXES]}
            | {"prefix_count": len(each.prefixes), "field_count": len(each.fields)}
            for each in definitions
        ]
        return {"index_rules": rules}
