"""Planted bugs in the requests that rate limits spare (`tools/mutate`)."""

from tests.mutation.plant import Plant

SPARED = ("tests/features/limits/test_spared_requests.py",)

PLANTS = (
    Plant(
        "spared requests: a rate limit refuses SELECT",
        "features/limits/rate_limits.py",
        "if position in spared:",
        "if False:",
        SPARED,
    ),
    Plant(
        "spared requests: passwords can be guessed at any rate",
        "features/limits/rate_limits.py",
        "client.enter(self._pace)",
        "pass",
        SPARED,
    ),
)
