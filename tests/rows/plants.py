"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

ROWS = ("tests/rows/test_rows.py",)

PLANTS = (
    Plant(
        "U1: the filled keys of a ZADD without members are read past its end",
        "state/commands/sorted_sets/sorted_sets.py",
        "while first < len(args) and args[first].upper() in ADD_OPTIONS:",
        "while args[first].upper() in ADD_OPTIONS:",
        ROWS,
    ),
    Plant(
        "a write without denyoom takes no memory",
        "state/commands/table.py",
        " or (names_keys and not (self.deletes or self.never_grows))",
        "",
        ("tests/rows/test_growth.py",),
    ),
)
