"""Planted bugs that make the bound on the steps of Lua's matcher too low (`tools/mutate`)."""

from tests.mutation.plant import Plant

PATTERNS = "state/lua/patterns.lua"
BOUND = ("tests/state/lua/test_pattern_bound.py",)

PLANTS = (
    Plant(
        "a pattern's repeat counts as fixed although it matches the literal behind it",
        PATTERNS,
        "if repeated and literal and not find(literal, repeated) then",
        "if repeated and literal then",
        BOUND,
    ),
    Plant(
        "a pattern's repeat counts as fixed although the literal behind it is optional",
        PATTERNS,
        'local literal = (sign == "" or sign == "+") and (',
        "local literal = (",
        BOUND,
    ),
    Plant(
        "a pattern's fixed repeats cost nothing",
        PATTERNS,
        "power - max(fixed - 1, 0)",
        "power - fixed",
        BOUND,
    ),
    Plant(
        "a pattern's caret counts as an anchor in gmatch",
        PATTERNS,
        'then pattern = "%" .. pattern end',
        "then end",
        BOUND,
    ),
)
