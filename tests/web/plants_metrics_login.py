"""Planted bugs that the tests of the login of /metrics must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

TESTS = ("tests/web/test_metrics_login.py",)
PLANTS = (
    Plant(
        "metrics login: a user without a password sees names",
        "web/metrics_login.py",
        "not account.nopass and ",
        "",
        TESTS,
    ),
    Plant(
        "metrics login: guesses are not limited",
        "web/metrics_login.py",
        'not node.features.rate_limits.admits_login(client.partition(":")[2])',
        "False",
        TESTS,
    ),
)
