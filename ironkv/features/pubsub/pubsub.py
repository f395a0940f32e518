"""Pub/sub: the subscribers of this node and the delivery of messages to them.

A message is encoded once per protocol version for all its subscribers. Their sockets are written at the end
of the loop turn (`Clients.flush`), so that a subscriber gets all messages of a turn in one write. Messages
published here are sent to the other nodes at the same moment.

Messages are not part of the replicated state. Subscribers on all nodes receive them at most once, and no node
keeps them. So these commands are LOCAL, and work without a leader. Only a request that may be sent again puts
its messages into the log (`effects.MESSAGE`), so that they are published exactly once.
https://redis.io/docs/latest/develop/interact/pubsub/
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sized
from functools import partial
from typing import Final, TypeAlias

from ironkv.features.pubsub.census import Census
from ironkv.features.pubsub.exchange import Exchange
from ironkv.features.pubsub.subscriptions import (
    Feed,
    Kind,
    ServedByFeeds,
    Subscriber,
    Subscriptions,
    memory_of,
)
from ironkv.interruption import interruptible
from ironkv.replication.events import Event
from ironkv.resp.positions import LOG, Position
from ironkv.resp.replies import Push, Pushes, Reply, encode
from ironkv.server.client import HELD, Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.containers import wrong_subcommand
from ironkv.state.commands.costs.meter import check_local
from ironkv.state.commands.patterns import match_ns, matcher
from ironkv.state.commands.table import Args, Command
from ironkv.state.machine.items import Deferred

Audience: TypeAlias = dict[bytes, dict[Client, bool]]
"""Subscribers by channel or pattern, and whether each is a feed. Redis also serves them oldest first."""

PATTERN_NS: Final = 500
"""Work for comparing the channel of a message with one pattern."""

_HEADS: Final = {
    Kind.CHANNEL: {2: b"*3\r\n$7\r\nmessage\r\n", 3: b">3\r\n$7\r\nmessage\r\n"},
    Kind.PATTERN: {2: b"*4\r\n$8\r\npmessage\r\n", 3: b">4\r\n$8\r\npmessage\r\n"},
    Kind.SHARD: {2: b"*3\r\n$8\r\nsmessage\r\n", 3: b">3\r\n$8\r\nsmessage\r\n"},
}
_FEED_HEADS: Final = {
    Kind.CHANNEL: b">6\r\n$7\r\nmessage\r\n",
    Kind.PATTERN: b">7\r\n$8\r\npmessage\r\n",
    Kind.SHARD: b">6\r\n$8\r\nsmessage\r\n",
}


class PubSub(Feature):
    """Subscriptions and delivery on this node."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._wake = self.group.wake
        self.census = Census(self.group)
        self.exchange = Exchange(self.group, self.deliver)
        self._logged = LOG, 0, 0
        """Position of the last message in the log."""
        self._channels: Audience = {}
        self._patterns: Audience = {}
        self._shards: Audience = {}
        self._by_kind = {
            Kind.CHANNEL: self._channels,
            Kind.PATTERN: self._patterns,
            Kind.SHARD: self._shards,
        }
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._holds: Counter[Client] = Counter()
        """Requests of each client whose confirmations wait for the other nodes."""
        self.audience_changed: Event[[]] = Event()
        """`heard` has changed."""
        self.published: Event[[bytes, bytes]] = Event()
        """A client of this node has published this message to this channel, which is no shard channel."""
        self.keyspace.on_message = self._on_logged
        self.route(self._run_publish, lambda command: command.publishes)

    # -- subscribing

    @property
    def heard(self) -> bool:
        """Whether any client is subscribed to a channel or pattern."""
        return bool(self._channels or self._patterns)

    @serves("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE")
    def subscribe(self, client: Client, args: Args) -> Reply:
        """(P|S)SUBSCRIBE name [name ...]: a repetition has no effect."""
        word = args[0].lower()
        kind = Kind(word.removesuffix(b"subscribe"))
        heard = self.heard
        client.reserve(sum(memory_of(kind, name) for name in args[1:]))
        subscriptions = client.state(Subscriptions) or client.enter(Subscriptions(self._remove))
        names = subscriptions.names[kind]
        confirmations = Pushes()
        is_feed = client.state(Feed) is not None
        is_served = client.state(ServedByFeeds) is not None
        counts = not (is_feed or is_served)
        for name in args[1:]:
            if name not in names:
                subscriptions.add(kind, name, client.id if counts else None)
                if not is_served:
                    self._by_kind[kind].setdefault(name, {})[client] = is_feed
                    if kind is Kind.PATTERN and name not in self._matchers:
                        self._matchers[name] = matcher(name)
                if counts:
                    self.census.change(kind, name, client.id, 1)
            confirmations.append(Push([word, name, subscriptions.count(kind)]))
        if heard != self.heard:
            self.audience_changed()
        if counts:
            self.hold_until_counted(client)
        return confirmations

    @serves("UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE")
    def unsubscribe(self, client: Client, args: Args) -> Reply:
        """(P|S)UNSUBSCRIBE [name ...]: without names, from all. There is always at least one confirmation."""
        word = args[0].lower()
        kind = Kind(word.removesuffix(b"unsubscribe"))
        subscriptions = client.state(Subscriptions) or Subscriptions(self._remove)
        names = subscriptions.names[kind]
        confirmations = Pushes()
        for name in args[1:] or [*names]:
            if name in names:
                self._remove(client, kind, name, subscriptions.pop(kind, name))
            confirmations.append(Push([word, name, subscriptions.count(kind)]))
        if not any(subscriptions.names.values()):
            client.leave(Subscriptions)
        self.hold_until_counted(client)
        return confirmations or Pushes([Push([word, None, subscriptions.count(kind)])])

    def _remove(self, client: Client, kind: Kind, name: bytes, counted_as: Subscriber | None) -> None:
        """Remove a client from the audience of one of its subscriptions."""
        heard = self.heard
        audience = self._by_kind[kind]
        if client not in audience.get(name, ()):  # it is `ServedByFeeds`
            return
        del audience[name][client]
        if not audience[name]:
            del audience[name]
            if kind is Kind.PATTERN:
                del self._matchers[name]
        if counted_as is not None:
            self.census.change(kind, name, counted_as, -1)
        if heard != self.heard:
            self.audience_changed()

    def end_shard_channels(self, is_lost: Callable[[bytes], bool]) -> None:
        """Unsubscribe all clients from such shard channels, as Redis does when their slot has moved."""
        for channel in [*filter(is_lost, self._shards)]:
            for client in [*self._shards[channel]]:
                client.push(encode(self.unsubscribe(client, [b"sunsubscribe", channel]), client.proto))
            self._wake()

    def hold_until_counted(self, client: Client) -> None:
        """Send a client nothing until the other nodes count its subscriptions as they are now.

        The requests that it has pipelined run meanwhile, so that they share one round trip.
        """
        if self.census.when_counted(partial(self._release, client)):
            self._holds[client] += 1
            client.pause_reading(HELD)

    def _release(self, client: Client) -> None:
        self._holds[client] -= 1
        if not self._holds[client]:
            del self._holds[client]
            client.resume_reading(HELD)
            client.schedule_flush()
            self._wake()

    # -- inspecting

    @serves("PUBSUB|CHANNELS", "PUBSUB|SHARDCHANNELS")
    @interruptible
    def pubsub_channels(self, client: Client, args: Args) -> Reply:
        """PUBSUB [SHARD]CHANNELS [pattern]: list the channels with subscribers."""
        if len(args) > 3:
            raise wrong_subcommand(args)
        names = self._counted(args[1])
        if len(args) == 2:
            return [*names]
        check_local(match_ns(args[2], len(names), lambda: names), self.settings.limits.max_read_work_ms)
        matches = matcher(args[2])
        return [name for name in names if matches(name)]  # `filter` would be one long call into C

    @serves("PUBSUB|NUMSUB", "PUBSUB|SHARDNUMSUB")
    @interruptible
    def pubsub_numsub(self, client: Client, args: Args) -> Reply:
        """PUBSUB [SHARD]NUMSUB [channel [channel ...]]: count the subscribers."""
        names = self._counted(args[1])
        return [each for channel in args[2:] for each in (channel, len(names.get(channel, ())))]

    @serves("PUBSUB|NUMPAT")
    def pubsub_numpat(self, client: Client, args: Args) -> Reply:
        """PUBSUB NUMPAT: count the patterns with subscribers."""
        return len(self.census.subscribers[Kind.PATTERN])

    def _counted(self, subcommand: bytes) -> Mapping[bytes, Sized]:
        return self.census.subscribers[
            Kind.SHARD if subcommand.upper().startswith(b"SHARD") else Kind.CHANNEL
        ]

    @reports("clients")
    def _subscribers(self) -> Fields:
        clients = self.server.clients.by_id.values()
        yield "pubsub_clients", sum(client.state(Subscriptions) is not None for client in clients)

    @reports("stats")
    def _audiences(self) -> Fields:
        yield "pubsub_channels", len(self._channels)
        yield "pubsub_patterns", len(self._patterns)
        yield "pubsubshard_channels", len(self._shards)

    # -- publishing

    def _run_publish(self, client: Client, command: Command, args: Args) -> bool:
        """Publish only after the client's earlier writes, because a subscriber may then read these."""
        loop = self.server.loop
        if not client.pending:
            return loop.run_local(client, command, args)
        # The deferred messages of a batch cannot pause, and each is compared with every pattern.
        work_ns = PATTERN_NS * len(self.census.subscribers[Kind.PATTERN])
        if work_ns and self.server.admission.must_wait(client, work_ns):
            return False
        self.group.defer(client, Deferred(args, partial(loop.call, client, command, args), reads=False))
        if work_ns:
            self.server.admission.charge_read(client, work_ns)
        return True

    @serves("PUBLISH")
    def publish_command(self, client: Client, args: Args) -> Reply:
        """PUBLISH channel message: reply with the number of receivers."""
        receivers = self.census.receivers(False, args[1])
        self.publish(False, args[1], args[2], client)
        return receivers

    @serves("SPUBLISH")
    def spublish_command(self, client: Client, args: Args) -> Reply:
        """SPUBLISH shardchannel message: send it to all nodes of this shard."""
        receivers = self.census.receivers(True, args[1])
        self.publish(True, args[1], args[2], client)
        return receivers

    def publish(self, sharded: bool, channel: bytes, message: bytes, publisher: Client | None = None) -> None:
        """Send a message to all subscribers on all nodes."""
        self.deliver(sharded, channel, message, self.exchange.send(sharded, channel, message), publisher)
        if self.published.callbacks and not sharded:
            self.published(channel, message)

    def _on_logged(self, sharded: bool, channel: bytes, message: bytes) -> None:
        """Deliver a message of the entry that is being applied. Every node does this for its own clients."""
        index, (_, last_index, part) = self.keyspace.applied_index, self._logged
        if not self.group.is_replay(index):
            self._logged = LOG, index, part + 1 if index == last_index else 0
            self.deliver(sharded, channel, message, self._logged)

    def deliver(
        self,
        sharded: bool,
        channel: bytes,
        message: bytes,
        position: Position | None,
        publisher: Client | None = None,
    ) -> None:
        """Deliver to this node's subscribers of the channel, then to those of each matching pattern.

        Feeds get only messages with a position. If `publisher` is itself a subscriber, it gets its copy after
        the reply to its command.
        """
        subscribers = (self._shards if sharded else self._channels).get(channel)
        if subscribers is not None:
            kind = Kind.SHARD if sharded else Kind.CHANNEL
            self._push(subscribers, kind, _two(channel, message), position, publisher)
        if self._patterns and not sharded:
            body = b""
            for pattern, subscribers in self._patterns.items():
                if self._matchers[pattern](channel):
                    body = body or _two(channel, message)
                    named = b"$%d\r\n%b\r\n%b" % (len(pattern), pattern, body)
                    self._push(subscribers, Kind.PATTERN, named, position, publisher)

    def _push(
        self,
        subscribers: dict[Client, bool],
        kind: Kind,
        body: bytes,
        position: Position | None,
        publisher: Client | None,
    ) -> None:
        heads = _HEADS[kind]
        two = three = placed = b""
        for client, is_feed in subscribers.items():
            if is_feed:
                if position is None:
                    continue
                wire = placed = placed or b"%b%b:%d\r\n:%d\r\n:%d\r\n" % (_FEED_HEADS[kind], body, *position)
            elif client.proto == 2:
                wire = two = two or heads[2] + body
            else:
                wire = three = three or heads[3] + body
            if client is publisher:
                client.push(wire, after_reply=True)
            else:
                client.push(wire)
        self._wake()


def _two(channel: bytes, message: bytes) -> bytes:
    return b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(channel), channel, len(message), message)
