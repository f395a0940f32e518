"""The Lua state of one node."""

from __future__ import annotations

from functools import cached_property

from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.lua.interpreter import Interpreter


class LuaState:
    """Holds a node's Lua interpreter, with its compiled scripts, and creates it on first use.

    Creating an interpreter takes 4 ms, which a tool or a test that runs no script should not have to pay.
    """

    @cached_property
    def interpreter(self) -> Interpreter:
        return Interpreter(REDIS_VERSION)

    @property
    def is_built(self) -> bool:
        return "interpreter" in vars(self)

    def build(self) -> None:
        """Build the interpreter now. A node does so at its start, while it has memory to spare."""
        _ = self.interpreter
