"""Planted bugs that the tests of the console's edits in a moving list must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/web/test_list_edits.py",)

PLANTS = (
    Plant(
        "moving list: the console removes the twin of a job that a worker has taken",
        "web/key_editor.py",
        " and (is_unique or is_neighbour(found[1] - 1) or is_neighbour(found[1] + 1))",
        "",
        TESTS,
    ),
    Plant(
        "moving list: the console guesses between two equal jobs",
        "web/key_editor.py",
        "if each ~= value then return false end",
        "",
        TESTS,
    ),
)
