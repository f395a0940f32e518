"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

COSTS = ("tests/state/commands/test_write_memory.py", "tests/server/test_admission.py")

PLANTS = (
    Plant(
        "writes in flight need no memory",
        "server/admission.py",
        "charged = sum(batch.memory for batch in in_flight)",
        "charged = 0",
        COSTS,
    ),
)
