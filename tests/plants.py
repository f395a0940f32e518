"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "U4: a long number with a wrong end is matched in quadratic time",
        "state/commands/arguments.py",
        r'rb"[+-]?(?:[0-9]++\.?+[0-9]*+|',
        r'rb"[+-]?(?:[0-9]+\.?[0-9]*|',
        ("tests/test_regular_expressions.py",),
    ),
)
