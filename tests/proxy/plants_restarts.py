"""Planted bugs in what a proxy's subscribers and watches survive (`tools/mutate`)."""

from tests.mutation.plant import Plant

LINKS = "features/pubsub/subscription_links.py"
RESTARTS = ("tests/proxy/test_restarted_nodes.py",)
WATCHES = ("tests/proxy/test_watched_databases.py",)

PLANTS = (
    Plant(
        "restarts: idle subscribers fall behind the snapshot of a follower",
        LINKS,
        "events.peer_connected.subscribe(lambda _: self.push_progress_to_all())",
        "pass",
        RESTARTS,
    ),
    Plant(
        "restarts: the progress leaves only after the leadership",
        LINKS,
        "events.transfer_changed.subscribe(self._on_transfer)",
        "pass",
        RESTARTS,
    ),
    Plant(
        "restarts: a subscriber is resumed in another history",
        LINKS,
        "        if is_rewound:\n",
        "        if False:\n",
        RESTARTS,
    ),
    Plant(
        "restarts: the messages of a term overtake its first timestamp",
        LINKS,
        "applied + 1, before_ms)\n        self.push_progress_to_all()",
        "applied + 1, before_ms)",
        RESTARTS,
    ),
    Plant(
        "restarts: missed messages overtake their timestamp",
        LINKS,
        "only_stamp=True) if missed else",
        "only_stamp=True) if False else",
        RESTARTS,
    ),
    Plant(
        "watched databases: MOVE and COPY stay in their database",
        "replication/writes/item_keys.py",
        "return CROSSES_DATABASES in command.own_traits and",
        "return False and",
        WATCHES,
    ),
    Plant(
        "watched databases: a restored watch leaves the client in another database",
        "proxy/client/connection_state.py",
        "if present != selected:",
        "if False:",
        WATCHES,
    ),
)
