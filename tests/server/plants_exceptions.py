"""Planted bugs that the tests of exceptions in pipelines must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/server/test_exceptions_in_pipelines.py",)

PLANTS = (
    Plant(
        "a client is suspended only after it has joined a round",
        "server/reads.py",
        "        client.suspend(ROUND)\n        self._group.reads.add(reader)\n",
        "        self._group.reads.add(reader)\n        client.suspend(ROUND)\n",
        TESTS,
    ),
    Plant(
        "a client is suspended only after its following requests were taken",
        "features/forwarding/follower.py",
        "        later = self._take_following(client, first)\n",
        "        client.waits_for = None\n"
        "        later = self._take_following(client, first)\n"
        "        client.suspend(future)\n",
        TESTS,
    ),
)
