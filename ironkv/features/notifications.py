"""Keyspace notifications: publishes changes of keys to this node's subscribers.

Every node notifies its own subscribers when it applies a change, so nodes exchange no notifications. A node
listens to its keyspace only while notify-keyspace-events selects events and there is a subscriber.
https://redis.io/docs/latest/develop/use/keyspace-notifications/
"""

from __future__ import annotations

import logging
from typing import Any

from ironkv.features.pubsub.pubsub import PubSub
from ironkv.resp.keyspace_events import ALL, UNANNOUNCED
from ironkv.resp.positions import EVENTS
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.observers import EVERY_KEY, Observer
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.state.types.value_types import CLASS_OF

log = logging.getLogger(__name__)


def event_classes(server: Server) -> str:
    """Return the letters of notify-keyspace-events: those of the log, or else the node's own setting."""
    logged = server.group.keyspace.tables.keyspace_events
    return server.settings.server.notify_keyspace_events if logged is None else logged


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
        self.group.events.serving_changed.subscribe(self._report_override)

    def table_changed(self, table: Table[Any]) -> None:
        self._configure()

    def _report_override(self) -> None:
        """Tell an operator who has edited the node's file why that has no effect."""
        own = self.settings.server.notify_keyspace_events
        valid = event_classes(self.server)
        if own and set(own) != set(valid):
            log.warning(
                'notify-keyspace-events is "%s", and not "%s" as in the settings: CONFIG SET has changed it '
                "for the whole cluster, and only CONFIG SET changes it again",
                valid,
                own,
            )

    def _configure(self) -> None:
        """Select events as `notify-keyspace-events` does.

        The letters stand for classes of events. `K` and `E` select the two kinds of channels.
        """
        letters = set(event_classes(self.server).replace("A", ALL))
        self._by_key = "K" in letters
        self._by_event = "E" in letters
        self._events = frozenset(event for event, letter in CLASS_OF.items() if letter in letters)
        self._connect()

    def _connect(self) -> None:
        listens = self._events and (self._by_key or self._by_event) and self._pubsub.heard
        keys = EVERY_KEY if listens else None
        self.keyspace.observers.add(self, keys=keys, tables=[Tables.keyspace_events])

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        if event == UNANNOUNCED:
            return  # it takes no position either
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
