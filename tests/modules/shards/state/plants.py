"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "shards, M9: ownership is not checked when an entry is applied",
        "modules/shards/machine/slot_fence.py",
        "    served = sharding.served\n",
        "    return True\n",
        ("tests/modules/shards/state/test_slot_fence.py",),
    ),
)
