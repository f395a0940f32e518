"""Planted bugs in the table of the client's waits, and in the change of its route."""

from tests.mutation.plant import Plant

WAITS = "proxy/client/waits.py"
SHARDS = ("tests/proxy/test_shards.py",)

PLANTS = (
    Plant(
        "waits: the writes of others wait for the SUBSCRIBE of a client that does not read",
        WAITS,
        "_EVENT,     True,    True",
        "_EVENT,     True,    False",
        ("tests/proxy/test_unread_output.py",),
    ),
    Plant(
        "waits: a client that needs a link is not woken",
        WAITS,
        '"a link",                                         _TICK,',
        '"a link",                                         _EVENT,',
        ("tests/proxy/test_failover.py",),
    ),
    Plant(
        "waits: a connected client keeps its route when the first map arrives",
        "proxy/client/client.py",
        "        client.wait = NOTHING\n        self._choose_route()\n",
        "        client.wait = NOTHING\n",
        SHARDS,
    ),
)
