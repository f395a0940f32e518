"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a client that leaves a former leader loses the observers of a later write",
        "features/forwarding/former_leader.py",
        "if client.batch is self.batch:",
        "if True:",
        ("tests/features/audit/test_audit.py",),
    ),
)
