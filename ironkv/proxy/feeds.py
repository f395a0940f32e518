"""Feeds: holds one client's subscriptions at two nodes, so that the loss of one costs it no message.

The client gets each message from the *trusted* feed that has it first (`merge`). A feed that replaces another
one begins later, so its messages wait. It becomes trusted once a trusted feed has reached its beginning. When
the last trusted feed ends, or never gets there, a gap cannot be ruled out and the client is closed.

A new subscription takes two steps. First all feeds subscribe, and it begins behind the progress of each. Only
then do the nodes count it. So a message that PUBLISH has counted is on all feeds.

An end takes two steps as well. First all feeds deliver what their nodes have, and only then they unsubscribe.
So the confirmation overtakes no message, and no feed runs ahead without the messages that another still owes.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection
from typing import Final

from ironkv.proxy.client_socket import ClientSocket
from ironkv.proxy.feed import Feed
from ironkv.proxy.merge import Merge, Message, Name
from ironkv.proxy.state import ConnectionState
from ironkv.resp.positions import EVENTS, LOG
from ironkv.state.commands.table import Args
from ironkv.state.tables.feature_level import SUBSCRIBER_COUNTS

CHECK_S: Final = 0.5
"""Seconds between two checks. Thousands of subscribers may lose a node at once, so none asks more often."""
ASK_EVERY_S: Final = 5.0
"""Seconds between the questions that find a dead connection, or a node that the log no longer reaches."""
SILENT_S: Final = 1.0
"""Seconds without an answer after which a feed is replaced, if the client can do without it."""
RETRY_FIRST_S: Final = 0.2
RETRY_MAX_S: Final = 30.0
RETRY_REFUSED_MAX_S: Final = 1.0
"""Longest pause after a refusal that may pass. The client should not depend on one node for long."""
UNSENT_MAX: Final = 32 << 20
"""Bytes of messages that may wait for a client, as by the default `client-output-buffer-limit` of Redis."""


class Feeds:
    """Feeds of one client. Implements `feed.Owner`."""

    def __init__(self, socket: ClientSocket, state: ConnectionState) -> None:
        self._socket = socket
        self._state = state
        self._proxy = socket.proxy
        self._count = [b"IRONKV", b"FEED-COUNT", secrets.token_hex(12).encode()]
        self._feeds: dict[str, Feed] = {}
        """By the id of their node."""
        self._merge = Merge()
        self.began_at = 0.0
        self._added: list[Name] = []
        """Subscriptions in the first step of their beginning."""
        self._ended: list[Name] = []
        """Subscriptions in the first step of their end."""
        self._confirmations: list[bytes] = []
        """Output that waits for the end of the change under way."""
        self._changed_at = 0.0
        self._held: list[Message] = []
        """Messages that follow that output."""
        self._held_bytes = 0
        self._retries: dict[str, tuple[float, float]] = {}
        """By node whose feed has failed: when to try again, and the pause before that, in seconds."""
        self._asked_at, self._log_then = self._proxy.now, 0
        """Time of the last regular question, and the index that the log had reached before it."""
        self._timer: object = None

    @property
    def is_changing(self) -> bool:
        return bool(self._confirmations)

    @property
    def memory(self) -> int:
        return self._held_bytes + sum(feed.memory for feed in self._feeds.values())

    def close(self) -> None:
        for feed in self._feeds.values():
            feed.close()
        self._feeds, self._merge, self._timer = {}, Merge(), None
        self._added = []
        self._ended = []
        self._confirmations = []
        self._held = []
        self._held_bytes = 0

    # -- changes of the subscriptions

    def change(self, names: list[Name], confirmations: list[bytes], *, is_end: bool) -> None:
        """Begin or end subscriptions. The client gets `confirmations` once all feeds have done so."""
        since = self._merge.since
        self._confirmations = confirmations
        self._changed_at = self._proxy.now
        if is_end:
            self._ended = [name for name in names if name in since]
        else:
            self._added = [name for name in names if name not in since]
            if not since:
                self.began_at = self._proxy.network.now()
                self._retries.clear()  # an old pause could outlast the deadline of this subscription
        if self._added or self._ended:
            self._change_all(one_by_one(b"subscribe", self._added))
        self._check()

    def _change_all(self, requests: list[Args]) -> None:
        for feed in self._feeds.values():
            feed.change(requests)

    def _continue_change(self) -> None:
        feeds = self._feeds.values()
        if any(feed.is_changing for feed in feeds):
            return
        if self._added:
            if feeds:
                self._merge.begin(self._added, [feed.progress for feed in feeds])
                self._added = []
                self._change_all([self._count])
            return
        if self._ended:
            if all(feed.is_trusted for feed in feeds):
                ended = self._ended
                self._ended = []
                self._merge.end(ended)
                self._change_all(one_by_one(b"unsubscribe", ended))
            return
        for wire in self._confirmations:
            self._socket.push(wire)
        held = self._held
        self._confirmations = []
        self._held = []
        self._held_bytes = 0
        for message in held:
            self._pass_on(message)
        self._socket.flush()
        self._proxy.network.call_later(0, self._socket.owner.advance)

    # -- feed.Owner

    def on_message(self, feed: Feed, message: Message) -> None:
        if feed.is_trusted:
            self._pass_on(message)
        else:
            feed.backlog.append(message)
            feed.backlog_bytes += len(message.items)

    def _pass_on(self, message: Message) -> None:
        if self._confirmations and not self._ended:
            self._held.append(message)
            self._held_bytes += len(message.items)
        elif self._merge.admit(message):
            self._socket.push(message.wire(self._state.proto))

    def on_progress(self, feed: Feed) -> None:
        if feed.is_trusted:
            self._merge.cover(feed.progress)
        elif not feed.is_changing:
            self._ask_trusted()
        self._trust_covered()
        if self._confirmations:
            self._continue_change()

    def on_chunk_end(self, size: int) -> None:
        socket = self._socket
        socket.flush()
        if (socket.is_slow or socket.partial) and socket.owner.memory > UNSENT_MAX:
            socket.give_up("it does not read its messages")
        self._proxy.grew(size)

    def on_failed(self, feed: Feed, reason: str) -> None:
        self._drop(feed, reason)
        self._check()

    # -- the choice of feeds

    def _trusted(self) -> list[Feed]:
        return [feed for feed in self._feeds.values() if feed.is_trusted]

    def _ask_trusted(self) -> None:
        for feed in self._trusted():
            feed.ask()

    def _trust_covered(self) -> None:
        merge = self._merge
        for feed in self._feeds.values():
            if not feed.is_trusted and (not merge.since or (feed.start and merge.covers(feed.start))):
                feed.is_trusted = True
                backlog = feed.backlog
                feed.backlog = []
                feed.backlog_bytes = 0
                for message in backlog:
                    self._pass_on(message)
                merge.cover(feed.progress)
            if feed.is_trusted and not feed.is_changing:
                self._retries.pop(feed.node, None)

    def _drop(self, feed: Feed, reason: str) -> None:
        """End a feed. Close the client if it cannot do without."""
        if self._feeds.pop(feed.node, None) is None:
            return
        feed.close()
        _, pause_s = self._retries.get(feed.node, (0.0, 0.0))
        pause_s = min(2 * pause_s or RETRY_FIRST_S, RETRY_REFUSED_MAX_S if feed.is_refused else RETRY_MAX_S)
        self._retries[feed.node] = self._proxy.now + pause_s, pause_s
        others = self._trusted()
        merge = self._merge
        if not merge.since:
            return
        if not others:
            self._socket.give_up(f"it may miss messages without node {feed.node} ({reason})")
        elif feed.is_trusted and feed.has_events and not any(other.has_events for other in others):
            wants_events = merge.has_seen(EVENTS) or any(name.startswith(b"__key") for _, name in merge.since)
            if wants_events:
                self._socket.give_up(f"only node {feed.node} has notify-keyspace-events set ({reason})")

    def _check(self) -> None:
        """Replace feeds as needed, and plan the next check."""
        now = self._proxy.now
        is_subscribed = bool(self._merge.since or self._added)
        nodes = self._proxy.shard.leader.nodes()
        self._drop_useless(nodes)
        if self._socket.closing:
            return
        if is_subscribed:
            self._open_missing()
        self._trust_covered()
        if self._confirmations:
            self._continue_change()
        if now - self._asked_at >= ASK_EVERY_S:
            if not (is_subscribed or self._confirmations):
                self.close()
                return
            self._drop_lagging()
            self._ask_trusted()
        if self._timer is None:
            timer = self._timer = object()
            self._proxy.network.call_later(CHECK_S, lambda: self._on_timer(timer))

    def _on_timer(self, timer: object) -> None:
        if timer is self._timer:
            self._timer = None
            if any(feed.start and not feed.is_trusted for feed in self._feeds.values()):
                self._ask_trusted()
            self._check()
            self._socket.flush()

    def _drop_useless(self, nodes: Collection[str]) -> None:
        now = self._proxy.now
        timeout_s = self._proxy.options.failover_timeout_s
        if self._added and not self._feeds and now - self._changed_at > timeout_s:
            self._socket.give_up("no node accepts its subscriptions")
        late = [feed for feed in self._feeds.values() if feed.silent_s > SILENT_S or feed.node not in nodes]
        can_spare = not self._merge.since or any(feed not in late for feed in self._trusted())
        for feed in [*self._feeds.values()]:
            if self._proxy.shard.leader.is_removed(feed.node):
                self._drop(feed, "it was removed")
            elif feed in late:
                if can_spare or not feed.is_trusted or feed.silent_s > timeout_s:
                    self._drop(feed, "no answer")
            elif not feed.is_trusted and now - feed.opened_at > timeout_s:
                self._socket.give_up(f"it has missed messages that node {feed.node} has delivered")
        trusted = self._trusted()
        leader = self._proxy.shard.leader.current
        if len(trusted) > 2 and leader is not None:
            others = [feed for feed in trusted if feed.node != leader.id]
            self._drop(
                min(others, key=lambda feed: (feed.has_events, feed.progress.get(LOG, 0))), "not needed"
            )

    def _drop_lagging(self) -> None:
        """Drop the feeds whose nodes have not got as far in the log as another had a question earlier."""
        lagging = [feed for feed in self._trusted() if feed.progress.get(LOG, 0) < self._log_then]
        for feed in lagging if len(lagging) < len(self._trusted()) else ():
            self._drop(feed, "it lags")
        self._asked_at, self._log_then = self._proxy.now, self._merge.covered.get(LOG, 0)

    def _open_missing(self) -> None:
        """Open feeds until there are two, and one at the leader, which has logged messages first."""
        watch = self._proxy.shard.leader
        now = self._proxy.now
        nodes = watch.nodes()
        leader = watch.current.id if watch.current else ""
        due = {node: self._retries.get(node, (0.0, 0.0))[0] for node in nodes if node not in self._feeds}
        for node in sorted(due, key=lambda node: (node != leader, due[node], node)):
            if watch.level < SUBSCRIBER_COUNTS:  # the messages of older nodes have no positions
                is_wanted = not self._feeds
            else:
                is_wanted = len(self._feeds) < 2 or node == leader
            if is_wanted and due[node] <= now:
                counted = [*one_by_one(b"subscribe", self._merge.since), self._count]
                requests = [*counted, *one_by_one(b"subscribe", self._added)]
                self._feeds[node] = Feed(self._proxy, node, nodes[node], self, self._state, requests)


def one_by_one(word: bytes, names: Collection[Name]) -> list[Args]:
    """Return a form of SUBSCRIBE or UNSUBSCRIBE for each of these subscriptions.

    One request for all of them could exceed a limit, or the rights of each of the users that made them.
    """
    return [[prefix + word, name] for prefix, name in names]
