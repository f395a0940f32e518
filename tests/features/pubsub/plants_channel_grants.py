"""Planted bugs that `test_channel_grants` must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/features/pubsub/test_channel_grants.py",)
PLANTS = (
    Plant(
        "a new user is sent the messages from before its grant",
        "features/pubsub/channel_grants.py",
        "        return self._granted_at[name]\n",
        "        return 0\n",
        TESTS,
    ),
    Plant(
        "a login as an older user hides a grant",
        "features/pubsub/channel_grants.py",
        "if channels and permissions.denial(find(request), request) is not None:",
        "if False:",
        TESTS,
    ),
)
