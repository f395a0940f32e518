"""Forwards PUBLISH messages to the nodes of all other shards, and delivers theirs to local subscribers.

This follows the same rules as between the nodes of one shard (`features.pubsub.exchange`). If a receiving
node is slow, publishers wait. Each process numbers its messages, and a node that detects a gap disconnects
its subscribers, so that they do not miss messages silently. Subscribers behind a proxy do not need this
forwarding, because the proxy subscribes at every shard.
"""

import random
from typing import Final

from ironkv.features.pubsub.pubsub import PubSub
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.histories import HistoryCheck
from ironkv.modules.shards.node.messages import Envelope, PublishedMessages
from ironkv.replication.group import Group

ANNOUNCE_MS: Final = 5_000
"""Milliseconds without a message after which the number of the last one is repeated, in case it was lost."""


class ShardPublishing:
    """Transport of published messages between this node and the nodes of other shards."""

    def __init__(self, group: Group, pubsub: PubSub, directory: Directory, history: HistoryCheck) -> None:
        self._scheduler = group.scheduler
        self._pubsub = pubsub
        self._directory = directory
        self._history = history
        self._origin = random.SystemRandom().randrange(1, 1 << 62)
        self._number = 0
        """Number of messages that this process has sent."""
        self._unsent: list[tuple[bytes, bytes]] = []
        """(channel, message) of the messages that were published in this turn of the event loop."""
        self._began_ms = self._scheduler.monotonic_ms()
        self._published_ms = self._began_ms
        """Monotonic time at which the last message was sent."""
        self._announce_at_ms = self._began_ms
        self._heard: dict[tuple[str, str], tuple[int, int]] = {}
        """(shard, node) -> (origin of the node's present process, number of its last message)."""
        pubsub.published.subscribe(self._publish)
        pubsub.throttle.backlogs.append(directory.links.has_backlog)
        directory.on(PublishedMessages, self._on_published)

    def close(self) -> None:
        self._pubsub.published.unsubscribe(self._publish)
        self._pubsub.throttle.backlogs.remove(self._directory.links.has_backlog)

    def poll(self) -> None:
        if self._number and self._scheduler.monotonic_ms() >= self._announce_at_ms:
            self._send()

    def _publish(self, channel: bytes, message: bytes) -> None:
        """Send a message to the nodes of all other shards at the end of this loop turn."""
        if self._history.reason:
            return
        if not self._unsent:
            self._scheduler.call_soon(self._send)
        self._unsent.append((channel, message))

    def _send(self) -> None:
        now_ms = self._scheduler.monotonic_ms()
        published = PublishedMessages(self._unsent, self._origin, self._number, now_ms - self._published_ms)
        if self._unsent:
            self._published_ms = now_ms
        self._number += len(self._unsent)
        self._unsent = []
        self._announce_at_ms = now_ms + ANNOUNCE_MS
        self._directory.send(self._directory.other_nodes(), published)

    def _on_published(self, envelope: Envelope, published: PublishedMessages) -> None:
        sender = envelope.shard, envelope.node.id
        origin, known = self._heard.get(sender, (None, 0))
        if origin != published.origin:
            # Messages from before this node's start, or before its shard has joined, are not missing.
            is_recent = published.previous_age_ms <= self._scheduler.monotonic_ms() - self._began_ms
            known = 0 if is_recent else published.previous
        if published.previous > known:
            self._pubsub.close_direct_subscribers("missed messages of another shard")
        with self._pubsub.exchange.delivering():
            for channel, message in published.messages:
                self._pubsub.deliver(False, channel, message, None)
        self._heard[sender] = published.origin, max(known, published.previous + len(published.messages))
