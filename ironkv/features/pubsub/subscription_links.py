"""The node's side of *subscription links*, the connections on which `ironkv proxy` receives pub/sub messages.

For each subscribed client, the proxy opens such a link to two nodes, so that the client loses no message if
one node fails (docs/internals/proxy.md). A link logs in as the client's user, sends IRONKV FEED, and then
subscribes with the usual commands. After IRONKV FEED, the node treats the connection specially in three ways:

- Each message ends with its *position* (`resp.positions`), which is the same on every node. A position names
  the message's *origin* (the node process that published it, the Raft log, or the keyspace events) and its
  sequence number there. This lets the proxy tell the second copy of a message from a new message with the
  same text.
- If the node has missed a message, it closes the link. So a link has no gaps, and the proxy only needs to
  remember the last position that it has passed on.
- PUBLISH includes the link's subscriptions in its number of receivers only after the proxy has sent IRONKV
  FEED-COUNT with a name for its client. Links with the same name count as one receiver. Without the name, a
  client with two links would count twice.
"""

from __future__ import annotations

import logging
from typing import Final

from ironkv.errors import LOADING, CommandError
from ironkv.features.acl.authorization import NOAUTH
from ironkv.features.notifications import event_classes
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.pubsub.subscriptions import SubscriptionLinkState, Subscriptions
from ironkv.resp.positions import EVENTS, LOG
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.observers import Cause, Observer, Replacement

log = logging.getLogger(__name__)

NAME_MAX: Final = 64
"""Maximum bytes of a subscriber's name."""


class SubscriptionLinkCommands(Feature, Observer):
    """Node's side of subscription links: their commands, and closing them when a message is missing."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        super().__init__(server)
        self._pubsub = pubsub
        pubsub.exchange.missed.subscribe(lambda: self._close_all("missed Pub/Sub messages from another node"))
        self.keyspace.observers.add(self)
        self.group.events.state_suspect.subscribe(
            lambda: self._close_all("data that may differ from the other nodes")
        )

    @serves("IRONKV|FEED")
    def report_progress(self, client: Client, args: Args) -> Reply:
        """IRONKV FEED: reply with the number of the latest message that this node has from each origin.

        The first call also turns the connection into a subscription link. The reply is a list of [origin,
        number of its last message, age of that message in ms]. On this connection, all messages up to these
        numbers are sent before the reply, and all later messages after it. The origin of keyspace events
        (`EVENTS`) is listed only while keyspace notifications are enabled.
        """
        applied = self.group.machine.applied
        if client.state(SubscriptionLinkState) is None:
            if not client.authenticated:
                raise CommandError(NOAUTH)
            if client.proto != 3 or client.state(Subscriptions) is not None:
                raise CommandError("ERR IRONKV FEED requires RESP3 and a connection without subscriptions")
            if self.group.is_replay(applied + 1):
                # A node delivers no messages while it replays its log, so the link would begin with a gap.
                return LOADING
            client.enter(SubscriptionLinkState())
        progress = [(LOG, applied, 0)]
        if event_classes(self.server):
            progress.append((EVENTS, applied, 0))
        progress += self._pubsub.exchange.progress()
        return [[*row] for row in progress]

    @serves("IRONKV|FEED-COUNT")
    def count_subscriptions(self, client: Client, args: Args) -> Reply:
        """IRONKV FEED-COUNT name: make PUBLISH count the link's new subscriptions as receivers.

        `name` identifies the proxy's client, so that its links to two nodes count only once. The proxy
        learns when the other nodes count the subscriptions, too (`PubSub.hold_until_counted`).
        """
        if not client.authenticated:
            raise CommandError(NOAUTH)
        subscriber = args[2]
        if client.state(SubscriptionLinkState) is None or len(subscriber) > NAME_MAX:
            raise CommandError(
                f"ERR IRONKV FEED-COUNT requires an earlier IRONKV FEED, and a name of at most {NAME_MAX} "
                "bytes"
            )
        subscriptions = client.state(Subscriptions)
        if subscriptions is not None:
            for kind, name in subscriptions.assign_uncounted(subscriber):
                self._pubsub.counts.change(kind, name, subscriber, 1)
            self._pubsub.hold_until_counted(client)
        return OK

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause in (Cause.SNAPSHOT, Cause.REFETCH):
            self._close_all("loaded a snapshot, and may have missed Pub/Sub messages")

    def _close_all(self, reason: str) -> None:
        """Close all subscription links, because this node may have failed to deliver a message."""
        clients = self.server.clients.by_id.values()
        links = [client for client in clients if client.state(SubscriptionLinkState) is not None]
        if links:
            log.warning("this node has %s: closing %d Pub/Sub connections from proxies", reason, len(links))
        for client in links:
            client.close_after_replies()
