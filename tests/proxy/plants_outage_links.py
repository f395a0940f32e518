"""Planted bugs in the handling of a proxy's half-closed links during an outage (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "outage links: the reply of a logged pop is thrown away",
        "features/outages.py",
        "if client in unlogged or not self._awaits_only_writes(client):",
        "if True:",
        ("tests/proxy/test_interrupted_pops.py",),
    ),
)
