"""JSON in a node: only a check at its start."""

from __future__ import annotations

from ironkv.modules.json.state.text import check_library
from ironkv.node.module_part import ModulePart


class JsonPart(ModulePart):
    """Keeps a node from starting if it would store other documents than its peers."""

    def start(self) -> None:
        check_library()
