"""Keyspace notifications: publishes changes of keys to this node's subscribers.

Every node notifies its own subscribers when it applies a change, so nodes exchange no notifications. A node
listens to its keyspace only while notify-keyspace-events selects events and there is a subscriber.
https://redis.io/docs/latest/develop/use/keyspace-notifications/
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from typing import Any, Final

from ironkv.errors import CommandError
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.resp.keyspace_events import ALL, UNANNOUNCED
from ironkv.resp.positions import EVENTS
from ironkv.server.admission import ENTRY_WORK_NS
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.state.commands.costs.model import Cost
from ironkv.state.commands.table import Args, Command
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.observers import EVERY_KEY, Observer
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.table import Table
from ironkv.state.types.value_types import CLASS_OF

log = logging.getLogger(__name__)

SHARING_FROM: Final = 64
"""Number of patterns that share their literal prefix with another, from which writes are charged for them."""


def event_classes(server: Server) -> str:
    """Return the letters of notify-keyspace-events: those of the log, or else the node's own setting."""
    logged = server.group.keyspace.tables.keyspace_events
    return server.settings.server.notify_keyspace_events if logged is None else logged


class Notifications(Feature, Observer):
    """Publisher of keyspace events, and a `Surcharge` while matching these events may take long."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        super().__init__(server)
        self._pubsub = pubsub
        self._events: frozenset[bytes] = frozenset()
        self._by_key = self._by_event = False
        self._index = self._part = 0
        """Entry of the last event, and its part there (`resp.positions`)."""
        pubsub.audience_changed.subscribe(self._connect)
        pubsub.counts.patterns_changed.subscribe(self._follow_patterns)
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
                'notify-keyspace-events is "%s", although the configuration of this node says "%s". The '
                "value was set for the whole cluster with CONFIG SET, which takes precedence. Use CONFIG "
                "SET to change it",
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
        self._follow_patterns()

    def _follow_patterns(self) -> None:
        is_enabled = self._events and (self._by_key or self._by_event)
        if is_enabled and self._pubsub.counts.patterns.sharing >= SHARING_FROM:
            self.server.admission.add_surcharge(self)
        else:
            self.server.admission.remove_surcharge(self)

    def bound(self, command: Command, requests: Sequence[Args], database: int) -> Cost:
        """Return the work of comparing the events of some writes with the patterns of the whole cluster.

        With 5,000 patterns such as `*:17`, each event takes a millisecond on a node that has their
        subscriber. Without this charge, a pipeline of 3,000 SETs would be one entry, and stall that node for
        seconds. The charge never refuses a write. It only decides how many writes share an entry.
        """
        patterns = self._pubsub.counts.patterns
        by_event_ns = patterns.work_ns(b"__keyevent@%d__:" % database) if self._by_event else 0
        work_ns = 0
        for args in requests:
            try:
                keys = command.key_args(args)
            except CommandError:  # the handler fails in the same way
                continue
            for key in keys:
                work_ns += by_event_ns
                if self._by_key:
                    work_ns += patterns.work_ns(b"__keyspace@%d__:%b" % (database, key))
                if work_ns >= ENTRY_WORK_NS:
                    return Cost(ENTRY_WORK_NS)
        return Cost(work_ns)

    def on_draft(self, draft: Keyspace, effects: Sequence[Any]) -> Iterable[Cost]:
        """Charge nothing, because a cost on a draft could refuse the write."""
        return ()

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
