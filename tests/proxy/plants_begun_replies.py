"""Planted bugs in the delivery of a former leader's large replies (`tools/mutate`)."""

from tests.mutation.plant import Plant

BEGUN = ("tests/proxy/test_begun_replies.py",)

PLANTS = (
    Plant(
        "begun replies: the proxy takes its slow client for a silent leader",
        "proxy/client/backend.py",
        "if link.is_paused or (",
        "if (",
        BEGUN,
    ),
    Plant(
        "begun replies: a follower takes its slow client for a silent leader",
        "features/forwarding/forwarder.py",
        " or (is_finishing and forwarded.unacknowledged):",
        ":",
        BEGUN,
    ),
    Plant(
        "begun replies: a stopping leader does not wait for them",
        "node/graceful_stop.py",
        "if connection.lost or connection.listens:",
        "if True:",
        BEGUN,
    ),
)
