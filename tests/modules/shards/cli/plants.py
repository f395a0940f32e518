"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "V8: the plan takes all keys for equally large",
        "modules/shards/cli/shard_requirements.py",
        "        data = min((node.number(",
        "        sizes = keys_by_slot\n        data = min((node.number(",
        ("tests/modules/shards/cli/test_shard_plan.py",),
    ),
)
