"""Planted bugs in the request groups of SUBSCRIBE and UNSUBSCRIBE (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "a link unsubscribes before an earlier SUBSCRIBE is in effect",
        "proxy/client/pubsub/subscriptions.py",
        "            elif has_subscribed and any(",
        "            elif False and any(",
        ("tests/proxy/test_subscription_bursts.py",),
    ),
)
