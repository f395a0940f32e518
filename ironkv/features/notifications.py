"""Keyspace notifications: publishes changes of keys to this node's subscribers.

Every node notifies its own subscribers when it applies a change, so nodes exchange no notifications. A node
listens to its keyspace only while the setting selects events and there is a subscriber.
https://redis.io/docs/latest/develop/use/keyspace-notifications/
"""

from __future__ import annotations

from ironkv.features.pubsub import PubSub
from ironkv.keyspace.events import ALL, CLASS_OF
from ironkv.keyspace.keyspace import Database
from ironkv.server.feature import Feature
from ironkv.server.server import Server


class Notifications(Feature):
    """Publisher of keyspace events."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        super().__init__(server)
        self._listeners = self.group.listeners
        self._pubsub = pubsub
        self._events: frozenset[bytes] = frozenset()
        self._by_key = self._by_event = False
        pubsub.audience_changed.subscribe(self._connect)
        server.live_settings.apply_and_watch(self._configure, "server.notify_keyspace_events")

    def _configure(self) -> None:
        """Select events as `notify-keyspace-events` does.

        The letters stand for classes of events. `K` and `E` select the two kinds of channels.
        """
        letters = set(self.settings.server.notify_keyspace_events.replace("A", ALL))
        self._by_key, self._by_event = "K" in letters, "E" in letters
        self._events = frozenset(event for event, letter in CLASS_OF.items() if letter in letters)
        self._connect()

    def _connect(self) -> None:
        if self._events and (self._by_key or self._by_event) and self._pubsub.heard:
            self._listeners.add(self._on_event)
        else:
            self._listeners.remove(self._on_event)

    def _on_event(self, database: Database, event: bytes, key: bytes) -> None:
        if event not in self._events or database.keyspace.applied_index <= self.group.replayed:
            return
        if self._by_key:
            self._pubsub.deliver(b"__keyspace@%d__:%b" % (database.index, key), event)
        if self._by_event:
            self._pubsub.deliver(b"__keyevent@%d__:%b" % (database.index, event), key)
