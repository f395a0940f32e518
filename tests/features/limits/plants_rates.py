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
        "self._pace.defer_charge(client, args)",
        "args",
        SPARED,
    ),
    Plant(
        "spared requests: a request pays each time it passes the gate",
        "features/limits/spared_requests.py",
        "args[0] = bytes(args[0])",
        "pass",
        SPARED,
    ),
)
