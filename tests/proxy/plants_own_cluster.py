"""A planted bug that the tests of a proxy's choice of its cluster must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "the proxy follows an unrelated cluster at the addresses of its own",
        "proxy/cluster/leader_tracker.py",
        "return not self._served.isdisjoint([answer.cluster, *answer.origins])",
        "return True",
        ("tests/proxy/test_own_cluster.py",),
    ),
)
