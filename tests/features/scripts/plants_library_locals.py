"""Planted bugs in the reset of a library's local variables (`tools/mutate`)."""

from tests.mutation.plant import Plant

FILE = "state/commands/scripting/lua_state.py"
TESTS = ("tests/features/scripts/test_library_locals.py",)

PLANTS = (
    Plant("library locals: a restarted call sees its first run", FILE, "not self.is_kept:", "False:", TESTS),
    Plant("library locals: a call outlives its lost entry", FILE, "term != self._term", "False", TESTS),
)
