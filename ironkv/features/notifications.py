"""Keyspace notifications: publishes changes of keys to this node's subscribers.

Every node notifies its own subscribers when it applies a change, so nodes exchange no notifications. A node
listens to its keyspace only while the setting selects events and there is a subscriber.
https://redis.io/docs/latest/develop/use/keyspace-notifications/
"""

from __future__ import annotations

from ironkv.features.pubsub.pubsub import PubSub
from ironkv.resp.keyspace_events import ALL, UNANNOUNCED
from ironkv.resp.positions import EVENTS
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.observers import EVERY_KEY, Observer
from ironkv.state.types.value_types import CLASS_OF


class Notifications(Feature, Observer):
    """Publisher of keyspace events."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        super().__init__(server)
        self._pubsub = pubsub
        self._events: frozenset[bytes] = frozenset()
        self._by_key = self._by_event = False
        self._index = self._part = 0
        """Entry of the last event, and its part there (`resp.positions`)."""
        pubsub.audience_changed.subscribe(self._connect)
        server.live_settings.apply_and_watch(self._configure, "server.notify_keyspace_events")

    def _configure(self) -> None:
        """Select events as `notify-keyspace-events` does.

        The letters stand for classes of events. `K` and `E` select the two kinds of channels.
        """
        letters = set(self.settings.server.notify_keyspace_events.replace("A", ALL))
        self._by_key = "K" in letters
        self._by_event = "E" in letters
        self._events = frozenset(event for event, letter in CLASS_OF.items() if letter in letters)
        self._connect()

    def _connect(self) -> None:
        if self._events and (self._by_key or self._by_event) and self._pubsub.heard:
            self.keyspace.observers.add(self, keys=EVERY_KEY)
        else:
            self.keyspace.observers.remove(self)

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        if event == UNANNOUNCED:
            return  # it must not take a position either: nodes of version 0.3 have no such events
        index = database.keyspace.applied_index
        # Events are counted before they are selected, so that positions do not depend on this node's setting.
        self._part = self._part + 2 if index == self._index else 0
        self._index = index
        if event not in self._events or self.group.is_replay(index):
            return
        if self._by_key:
            channel = b"__keyspace@%d__:%b" % (database.index, key)
            self._pubsub.deliver(False, channel, event, (EVENTS, index, self._part))
        if self._by_event:
            channel = b"__keyevent@%d__:%b" % (database.index, event)
            self._pubsub.deliver(False, channel, key, (EVENTS, index, self._part + 1))
