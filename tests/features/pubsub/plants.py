"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import Plant

PLANTS = (
    Plant(
        "subscribers: a node does not limit the output behind an UNSUBSCRIBE that waits",
        "server/connection.py",
        "if self.listens or self._is_subscribing:",
        "if self.listens:",
        ("tests/features/pubsub/test_subscriber_counts.py",),
    ),
    Plant(
        "resuming: a huge message is dropped without a trace",
        "features/pubsub/recent_messages.py",
        "else\n            channel.discarded = number\n        else:",
        "else\n            pass\n        else:",
        ("tests/features/pubsub/test_recent_messages.py",),
    ),
    Plant(
        "first message: the throttle does not check the links",
        "features/pubsub/throttle.py",
        "clients.group.events.serving_changed.subscribe(self._on_serving_changed)",
        "pass",
        ("tests/features/pubsub/test_no_silent_loss.py",),
    ),
)
