"""Census: every node knows the subscriptions of the whole cluster, so that it can count them by itself.

A node tells the others of each change, in numbered messages. A receiver that misses a number asks for all
subscriptions again. It forgets those of a node when a connection with it breaks, or when the node is silent.
None of this needs a leader or the log. Nodes below `SUBSCRIBER_COUNTS` take no part.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias, TypeVar

from ironkv.features.pubsub.subscriptions import Kind, Subscriber
from ironkv.replication.group import Group
from ironkv.replication.messages import COUNTED, RECOUNT, SUBSCRIBERS, Message
from ironkv.state.commands.patterns import compile_ns, matcher
from ironkv.state.tables.feature_level import SUBSCRIBER_COUNTS

BEAT_S: Final = 0.5
"""Seconds between the messages by which a node with subscribers shows that it runs."""
SILENT_BEATS: Final = 6
"""Beats without a message after which a node's subscribers stop counting. An own stall is one beat."""
SLICE_NS: Final = 20_000_000
"""Estimated nanoseconds for which one loop turn compiles the patterns of a recount."""

K = TypeVar("K")
Change: TypeAlias = tuple[bytes, bytes, Subscriber, int]
"""(`Kind.value`, name, subscriber, number of added subscriptions, which is negative for removed ones)."""


class _Share:
    """Subscriptions of one node."""

    __slots__ = ("beats", "held", "node", "number")

    def __init__(self, node: str, number: int) -> None:
        self.node = node
        self.number = number
        """Number of the node's last message."""
        self.held: dict[tuple[bytes, bytes, Subscriber], int] = {}
        self.beats = 0
        """Beats since that message."""

    def changes(self, sign: int) -> list[Change]:
        """Return the changes that add (1) or remove (-1) all its subscriptions."""
        return [(*subscription, sign * count) for subscription, count in self.held.items()]


class Census:
    """Subscribers of all nodes. In the mode `redirect` those of this node, as in Redis Cluster."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.subscribers: dict[Kind, dict[bytes, dict[object, int]]] = {kind: {} for kind in Kind}
        """By kind and name: each subscriber, and the number of connections on which it is subscribed."""
        self._channels = self.subscribers[Kind.CHANNEL]
        self._shards = self.subscribers[Kind.SHARD]
        self._patterns: dict[bytes, tuple[Callable[[bytes], object], dict[object, int]]] = {}
        """Matcher and subscribers of each pattern."""
        self._uncompiled: deque[bytes] = deque()
        """Patterns of a recount that are not in `_patterns` yet. Their subscribers may have left."""
        # The first number is random, so that no message of a restarted node continues its former ones.
        self._own = _Share(group.settings.node.id, random.SystemRandom().getrandbits(60))
        self._shares: dict[str, _Share] = {}
        self._unsent: list[Change] = []
        self._waiting: deque[tuple[int, Callable[[], None]]] = deque()
        """(Number of a message, function to call once the peers have counted it), oldest first."""
        self._counted: dict[str, int] = {}
        """Number of the last message that each peer has counted."""
        self._sent_all: dict[str, int] = {}
        """Number with which each peer was last sent all subscriptions."""
        self._silent: set[str] = set()
        """Peers that have not answered in time. Nothing waits for them until they do."""
        self._is_shared = group.settings.cluster.enabled and not group.settings.redirects
        if self._is_shared:
            group.channel.on((SUBSCRIBERS,), self._on_subscribers)
            group.channel.on((COUNTED, RECOUNT), self._on_answer)
            group.events.peer_connected.subscribe(self._greet)
            group.events.peer_lost.subscribe(self._on_peer_lost)
            group.events.serving_changed.subscribe(self._on_serving_changed)
            group.cron.every(BEAT_S, self._beat)

    def receivers(self, sharded: bool, channel: bytes) -> int:
        """Return how many subscriptions a message of this channel matches. Any thread may call this."""
        if sharded:
            return len(self._shards.get(channel, ()))
        count = len(self._channels.get(channel, ()))
        if self._patterns:
            for matches, subscribers in [*self._patterns.values()]:
                if matches(channel):
                    count += len(subscribers)
        return count

    def _apply(self, share: _Share, changes: Iterable[Change], *, is_recount: bool = False) -> None:
        for prefix, name, subscriber, count in changes:
            kind = Kind(prefix)
            if type(name) is not bytes or type(count) is not int:
                raise TypeError("a subscription has a name and a count")
            _add(share.held, (prefix, name, subscriber), count)
            subscribers = self.subscribers[kind].setdefault(name, {})
            _add(subscribers, subscriber if type(subscriber) is bytes else (share.node, subscriber), count)
            if not subscribers:
                del self.subscribers[kind][name]
                if kind is Kind.PATTERN:
                    self._patterns.pop(name, None)
            elif kind is Kind.PATTERN and count > 0 and name not in self._patterns:
                if is_recount:
                    self._uncompiled.append(name)
                else:
                    self._patterns[name] = matcher(name), subscribers

    def _compile_slice(self) -> None:
        """Compile some patterns of a recount, and leave the others to the next loop turn.

        Their node has taken them one by one. All at once, they could stall every other node for seconds.
        """
        spent_ns = 0
        while self._uncompiled and spent_ns < SLICE_NS:
            name = self._uncompiled.popleft()
            subscribers = self.subscribers[Kind.PATTERN].get(name)
            if subscribers is not None and name not in self._patterns:
                self._patterns[name] = matcher(name), subscribers
                spent_ns += compile_ns(name)
        if self._uncompiled:
            self._group.scheduler.call_later(0, self._compile_slice)

    # -- the subscriptions of this node

    def change(self, kind: Kind, name: bytes, subscriber: Subscriber, count: int) -> None:
        """Add (1) or remove (-1) a subscription. The other nodes learn of it in the next loop turn."""
        change = kind.value, name, subscriber, count
        self._apply(self._own, [change])
        if self._is_shared:
            if not self._unsent:
                self._group.scheduler.call_soon(self._send_changes)
            self._unsent.append(change)

    def when_counted(self, done: Callable[[], None]) -> bool:
        """Call `done` once the reachable nodes count this turn's changes, or after an election timeout.

        Return False instead if there is nothing to wait for.
        """
        if not self._unsent or self._is_counted(self._own.number + 1):
            return False
        self._waiting.append((self._own.number + 1, done))
        return True

    def _peers(self) -> list[str]:
        """Return the reachable peers, except those that have named an older level."""
        levels = self._group.links.feature_levels
        needed = SUBSCRIBER_COUNTS
        return [peer for peer in self._group.reachable() if levels.get(peer, needed) >= needed]

    def _is_counted(self, number: int) -> bool:
        return all(peer in self._silent or self._counted.get(peer, 0) >= number for peer in self._peers())

    def _send_changes(self) -> None:
        if self._unsent:
            self._send()

    def _send(self) -> None:
        """Send the next message, also without a change."""
        group = self._group
        changes = self._unsent
        self._unsent = []
        self._own.number = number = self._own.number + 1
        for peer in self._peers():
            if peer not in self._silent or peer not in group.channel.frames:  # else they would pile up
                group.channel.send(peer, [SUBSCRIBERS, number, False, changes])
        if self._waiting and self._waiting[-1][0] == number:
            timeout_s = group.settings.raft.election_timeout_ms / 1000
            group.scheduler.call_later(timeout_s, lambda: self._stop_waiting(number))
            self._release()

    def _stop_waiting(self, number: int) -> None:
        if self._waiting and self._waiting[0][0] <= number:
            self._silent.update(peer for peer in self._peers() if self._counted.get(peer, 0) < number)
            self._release()

    def _release(self) -> None:
        while self._waiting and self._is_counted(self._waiting[0][0]):
            self._waiting.popleft()[1]()

    def _on_answer(self, peer: str, message: Message) -> None:
        kind, number = message
        self._silent.discard(peer)
        if kind == COUNTED:
            if number <= self._own.number:
                self._counted[peer] = number
                self._release()
        elif not number or number > self._sent_all.get(peer, 0):  # else the answer is on its way
            self._send_changes()
            self._sent_all[peer] = self._own.number
            self._group.channel.send(peer, [SUBSCRIBERS, self._own.number, True, self._own.changes(1)])

    # -- the subscriptions of other nodes

    def _on_subscribers(self, peer: str, message: Message) -> None:
        _, number, is_all, changes = message
        if peer not in self._group.links.peers:  # its subscribers get no messages from this node
            return
        share = self._shares.get(peer)
        if is_all:
            self._forget(peer)
            share = self._shares[peer] = _Share(peer, number)
        elif share is None or number != share.number + 1:
            self._group.channel.send(peer, [RECOUNT, number])
            return
        share.number = number
        share.beats = 0
        is_compiling = bool(self._uncompiled)
        self._apply(share, changes, is_recount=is_all)
        if not is_compiling:
            self._compile_slice()
        self._group.channel.send(peer, [COUNTED, number])

    def _forget(self, peer: str) -> None:
        if (share := self._shares.pop(peer, None)) is not None:
            self._apply(share, share.changes(-1))

    def _on_peer_lost(self, peer: str) -> None:
        self._forget(peer)
        self._release()

    def _greet(self, peer: str) -> None:
        """Exchange the subscriptions with a peer now, because messages may have been lost."""
        if peer in self._peers():
            self._group.channel.send(peer, [RECOUNT, 0])
            if self._own.held:
                self._send()

    def _on_serving_changed(self) -> None:
        if self._group.is_serving:
            for peer in self._peers():
                self._greet(peer)

    def _beat(self) -> None:
        if self._own.held:
            self._send()
        for peer, share in [*self._shares.items()]:
            share.beats += 1
            if share.held and share.beats > SILENT_BEATS:
                self._forget(peer)
        self._release()


def _add(counts: dict[K, int], key: K, count: int) -> None:
    if total := counts.get(key, 0) + count:
        counts[key] = total
    else:
        counts.pop(key, None)
