"""Feeds: connections on which `ironkv proxy` holds one client's subscriptions at several nodes.

A feed subscribes with the usual commands, as the client's user. It differs from other subscribers thus:

- Each message ends with its position (`resp.positions`), which is the same on every node.
- It has no gaps. The node closes it instead of leaving out a message.
- Its subscriptions count only after IRONKV FEED-COUNT, and once for all feeds that give the same name.
"""

from __future__ import annotations

import logging
from itertools import takewhile
from typing import Final

from ironkv.errors import LOADING, CommandError
from ironkv.features.acl.authorization import NOAUTH
from ironkv.features.pubsub.pubsub import PubSub
from ironkv.features.pubsub.subscriptions import Feed, Subscriptions
from ironkv.resp.positions import EVENTS, LOG
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.table import Args

log = logging.getLogger(__name__)

NAME_MAX: Final = 64
"""Maximum bytes of a subscriber's name."""


class Feeds(Feature):
    """Commands for feeds, and their end at a gap."""

    def __init__(self, server: Server, pubsub: PubSub) -> None:
        super().__init__(server)
        self._pubsub = pubsub
        pubsub.exchange.missed.subscribe(lambda: self._close_all("missed messages of another node"))
        self.group.events.state_replaced.subscribe(lambda: self._close_all("skipped entries by a snapshot"))
        self.group.events.state_suspect.subscribe(lambda: self._close_all("a state that may be wrong"))

    @serves("IRONKV|FEED")
    def feed(self, client: Client, args: Args) -> Reply:
        """IRONKV FEED: make the connection a feed if it is none, and reply with this node's progress.

        That is a list of [origin, number, age in ms]. Messages up to these numbers precede the reply, and
        later ones follow it. `EVENTS` is listed only while keyspace notifications are enabled.
        """
        applied = self.group.machine.applied
        if client.state(Feed) is None:
            if not client.authenticated:
                raise CommandError(NOAUTH)
            if client.proto != 3 or client.state(Subscriptions) is not None:
                raise CommandError("ERR a feed needs RESP3 and a connection without subscriptions")
            if self.group.is_replay(applied + 1):  # the messages of that entry will not be delivered
                return LOADING
            client.enter(Feed())
        origins = (LOG, EVENTS) if self.settings.server.notify_keyspace_events else (LOG,)
        progress = [(origin, applied, 0) for origin in origins] + self._pubsub.exchange.progress()
        return [[*each] for each in progress]

    @serves("IRONKV|FEED-COUNT")
    def feed_count(self, client: Client, args: Args) -> Reply:
        """IRONKV FEED-COUNT name: let the feed's new subscriptions count, as those of this subscriber."""
        if client.state(Feed) is None or len(args[2]) > NAME_MAX:
            raise CommandError(f"ERR this needs IRONKV FEED first, and a name of at most {NAME_MAX} bytes")
        if (subscriptions := client.state(Subscriptions)) is not None:
            for kind, names in subscriptions.names.items():
                new = takewhile(lambda each: each[1] is None, reversed(names.items()))
                for name, _ in reversed([*new]):
                    names[name] = args[2]
                    self._pubsub.census.change(kind, name, args[2], 1)
            self._pubsub.hold_until_counted(client)
        return OK

    def _close_all(self, why: str) -> None:
        feeds = [client for client in self.server.clients.by_id.values() if client.state(Feed) is not None]
        if feeds:
            log.warning("this node has %s: closing %d subscribed connections of proxies", why, len(feeds))
        for client in feeds:
            client.close_after_replies()
