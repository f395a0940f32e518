"""Planted bugs in the memory limits that many clients exceed together (`tools/mutate`)."""

from tests.mutation.plant import Plant

CROWDS = ("tests/proxy/test_crowds.py",)

PLANTS = (
    Plant(
        "crowds: the proxy closes the largest client",
        "proxy/client_buffers.py",
        "if client.is_trusted and not client.is_subscriber}",
        "if False}",
        CROWDS,
    ),
    Plant(
        "crowds: the proxy collects large replies although memory is short",
        "proxy/client/backend.py",
        "return self._proxy.is_short_of_memory",
        "return False",
        CROWDS,
    ),
    Plant(
        "crowds: the proxy never closes a client that does not read",
        "proxy/client_buffers.py",
        "if excess > tolerated else ():",
        "if False else ():",
        CROWDS,
    ),
    Plant(
        "crowds: a node closes writers for their queued requests",
        "features/limits/spared_replies.py",
        "unsent += client.queue_memory",
        "pass",
        CROWDS,
    ),
)
