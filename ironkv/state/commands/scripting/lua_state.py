"""The Lua state of one node."""

from functools import cached_property

from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.lua.interpreter import Interpreter


class LuaState:
    """Holds a node's Lua interpreter, with its compiled scripts, and creates it on first use.

    Creating an interpreter takes 4 ms, which a tool or a test that runs no script should not have to pay.

    The writes of a call are often discarded, for example before a long call is restarted in a thread. But its
    changes of a library's local variables cannot be undone. A function that has noted a job as queued would
    then skip that job in its second run. So a library that a discarded call has used is loaded again, which
    resets its variables, as a restart of Redis does.
    """

    def __init__(self) -> None:
        self._term = 0
        self.used_libraries: set[bytes] = set()
        """Digests of the libraries that the present or last call has entered."""
        self.is_kept = False
        """Whether the last call has completed, and its result counts."""

    def begin_call(self, term: int) -> None:
        """Reset the libraries that a discarded call may have changed. `term` is the present Raft term."""
        if term != self._term and self.is_built:  # an election may have discarded a completed call's entry
            self.interpreter.unload_all()
        elif not self.is_kept:
            for sha in self.used_libraries:
                self.interpreter.unload(sha)
        self._term = term
        self.used_libraries.clear()
        self.is_kept = False

    @cached_property
    def interpreter(self) -> Interpreter:
        return Interpreter(REDIS_VERSION)

    @property
    def is_built(self) -> bool:
        return "interpreter" in vars(self)

    def build(self) -> None:
        """Build the interpreter now. A node does so at its start, while it has memory to spare."""
        _ = self.interpreter
