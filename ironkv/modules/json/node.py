"""Checks at a node's start that the JSON library formats documents in the same way as on other nodes."""

from ironkv.modules.json.state.text import check_library
from ironkv.node.module_part import ModulePart


class JsonPart(ModulePart):
    """Refuses to start a node whose JSON library would format documents differently from the other nodes."""

    def start(self) -> None:
        check_library()
