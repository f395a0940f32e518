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

from collections.abc import Callable, Iterable
from enum import Enum
from functools import partial
from typing import Final, TypeAlias

from ironkv.commands.containers import wrong_subcommand
from ironkv.commands.costs.meter import check_local
from ironkv.commands.patterns import compile_ns, match_ns, matcher
from ironkv.commands.table import Args, Command
from ironkv.errors import CommandError
from ironkv.replication.events import Event, Published
from ironkv.replication.items import Deferred
from ironkv.resp.replies import Push, Pushes, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.server.states import Gate, Verdict

Audience: TypeAlias = dict[bytes, dict[Client, None]]
"""Subscribers by channel or pattern, in order of subscription. Redis serves them in this order, too."""


class Kind(Enum):
    """Kind of a subscription. The value is the prefix of `subscribe` and `message` in replies."""

    CHANNEL = b""
    PATTERN = b"p"
    SHARD = b"s"
    """Channels of SSUBSCRIBE and SPUBLISH: a separate namespace, without patterns."""


_HEADS: Final = {
    Kind.CHANNEL: {2: b"*3\r\n$7\r\nmessage\r\n", 3: b">3\r\n$7\r\nmessage\r\n"},
    Kind.PATTERN: {2: b"*4\r\n$8\r\npmessage\r\n", 3: b">4\r\n$8\r\npmessage\r\n"},
    Kind.SHARD: {2: b"*3\r\n$8\r\nsmessage\r\n", 3: b">3\r\n$8\r\nsmessage\r\n"},
}


class Subscriptions(Gate):
    """State of a client with at least one subscription. RESP2 cannot tell other replies from messages."""

    listens = True

    def __init__(self, pubsub: PubSub) -> None:
        self._pubsub = pubsub
        self.names: dict[Kind, dict[bytes, None]] = {kind: {} for kind in Kind}
        """Names by kind, in the order of subscription."""

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if client.proto == 3 or command.for_subscribers:
            return command
        return CommandError(
            f"{'' if command.name == 'EXEC' else 'ERR '}Can't execute '{command.lower_name}': only "
            "(P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )

    def count(self, kind: Kind) -> int:
        """Return the count for a confirmation. Channels and patterns count together, shard channels apart."""
        if kind is Kind.SHARD:
            return len(self.names[kind])
        return len(self.names[Kind.CHANNEL]) + len(self.names[Kind.PATTERN])

    @property
    def flags(self) -> str:
        return "P"

    @property
    def fields(self) -> dict[str, int]:
        return {f"{kind.value.decode()}sub": len(names) for kind, names in self.names.items()}

    def on_leave(self, client: Client) -> None:
        for kind, names in self.names.items():
            for name in names:
                self._pubsub.remove(client, kind, name)


class PubSub(Feature):
    """Subscriptions and delivery on this node."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._wake = self.group.wake
        self._has_peers = self.settings.cluster.enabled
        self._channels: Audience = {}
        self._patterns: Audience = {}
        self._shards: Audience = {}
        self._by_kind = {
            Kind.CHANNEL: self._channels,
            Kind.PATTERN: self._patterns,
            Kind.SHARD: self._shards,
        }
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self.audience_changed: Event[[]] = Event()
        """`heard` has changed."""
        self.group.events.published.subscribe(self.arrived)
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
        kind, heard = Kind(word.removesuffix(b"subscribe")), self.heard
        if kind is Kind.PATTERN:
            check_local(sum(map(compile_ns, args[1:])), self.settings.limits.max_read_work_ms)
            self._matchers |= {name: matcher(name) for name in args[1:] if name not in self._matchers}
        subscriptions = client.state(Subscriptions) or client.enter(Subscriptions(self))
        confirmations = Pushes()
        for name in args[1:]:
            subscriptions.names[kind][name] = None
            self._by_kind[kind].setdefault(name, {})[client] = None
            confirmations.append(Push([word, name, subscriptions.count(kind)]))
        if heard != self.heard:
            self.audience_changed()
        return confirmations

    @serves("UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE")
    def unsubscribe(self, client: Client, args: Args) -> Reply:
        """(P|S)UNSUBSCRIBE [name ...]: without names, from all. There is always at least one confirmation."""
        word = args[0].lower()
        kind = Kind(word.removesuffix(b"unsubscribe"))
        subscriptions = client.state(Subscriptions) or Subscriptions(self)
        names, confirmations = subscriptions.names[kind], Pushes()
        for name in args[1:] or [*names]:
            if name in names:
                del names[name]
                self.remove(client, kind, name)
            confirmations.append(Push([word, name, subscriptions.count(kind)]))
        if not any(subscriptions.names.values()):
            client.leave(Subscriptions)
        return confirmations or Pushes([Push([word, None, subscriptions.count(kind)])])

    def remove(self, client: Client, kind: Kind, name: bytes) -> None:
        """Remove a client from the audience of one of its subscriptions."""
        heard, audience = self.heard, self._by_kind[kind]
        del audience[name][client]
        if not audience[name]:
            del audience[name]
            if kind is Kind.PATTERN:
                del self._matchers[name]
        if heard != self.heard:
            self.audience_changed()

    # -- inspecting

    @serves("PUBSUB|CHANNELS", "PUBSUB|SHARDCHANNELS")
    def pubsub_channels(self, client: Client, args: Args) -> Reply:
        """PUBSUB [SHARD]CHANNELS [pattern]: list the channels with subscribers on this node."""
        if len(args) > 3:
            raise wrong_subcommand(args)
        names = self._audience_of(args[1])
        if len(args) == 2:
            return [*names]
        check_local(match_ns(args[2], len(names), lambda: names), self.settings.limits.max_read_work_ms)
        return [*filter(matcher(args[2]), names)]

    @serves("PUBSUB|NUMSUB", "PUBSUB|SHARDNUMSUB")
    def pubsub_numsub(self, client: Client, args: Args) -> Reply:
        """PUBSUB [SHARD]NUMSUB [channel [channel ...]]: count the subscribers on this node."""
        names = self._audience_of(args[1])
        return [each for channel in args[2:] for each in (channel, len(names.get(channel, ())))]

    @serves("PUBSUB|NUMPAT")
    def pubsub_numpat(self, client: Client, args: Args) -> Reply:
        """PUBSUB NUMPAT: count the patterns with subscribers on this node."""
        return len(self._patterns)

    def _audience_of(self, subcommand: bytes) -> Audience:
        return self._shards if subcommand.upper().startswith(b"SHARD") else self._channels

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
        self.group.defer(client, Deferred(args, partial(loop.call, client, command, args), reads=False))
        return True

    @serves("PUBLISH")
    def publish_command(self, client: Client, args: Args) -> Reply:
        """PUBLISH channel message: reply with the number of receivers on this node, as in Redis Cluster."""
        return self.publish(args[1], args[2], client)

    @serves("SPUBLISH")
    def spublish_command(self, client: Client, args: Args) -> Reply:
        """SPUBLISH shardchannel message: send it to all nodes, because every node holds all slots."""
        return self.publish_to_shard(args[1], args[2], client)

    def publish(self, channel: bytes, message: bytes, publisher: Client | None = None) -> int:
        """Send a message to all subscribers on all nodes. Return the number of receivers on this node.

        If `publisher` is itself a subscriber, it gets its copy after the reply to its command.
        """
        if self._has_peers:
            self.group.publish((False, channel, message))
        return self.deliver(channel, message, publisher)

    def publish_to_shard(self, channel: bytes, message: bytes, publisher: Client | None = None) -> int:
        """Do the same for a shard channel."""
        if self._has_peers:
            self.group.publish((True, channel, message))
        return self._deliver_to_shard(channel, message, publisher)

    def count(self, sharded: bool, channel: bytes) -> int:
        """Return how many subscribers on this node receive messages of a channel."""
        if sharded:
            return len(self._shards.get(channel, ()))
        patterns = sum(
            len(clients) for pattern, clients in self._patterns.items() if self._matchers[pattern](channel)
        )
        return len(self._channels.get(channel, ())) + patterns

    def arrived(self, messages: Iterable[Published]) -> None:
        """Deliver messages that another node has published."""
        for is_shard, channel, message in messages:
            if is_shard:
                self._deliver_to_shard(channel, message, None)
            else:
                self.deliver(channel, message)

    def _on_logged(self, is_shard: bool, channel: bytes, message: bytes) -> None:
        """Deliver a message of the entry that is being applied. Every node does this for its own clients."""
        if self.keyspace.applied_index > self.group.replayed:
            self.arrived([(is_shard, channel, message)])

    def deliver(self, channel: bytes, message: bytes, publisher: Client | None = None) -> int:
        """Deliver to this node's subscribers of the channel, then to those of each matching pattern."""
        receivers = 0
        subscribers = self._channels.get(channel)
        if subscribers is not None:
            self._push(subscribers, Kind.CHANNEL, _two(channel, message), publisher)
            receivers = len(subscribers)
        if self._patterns:
            body = b""
            for pattern, subscribers in self._patterns.items():
                if self._matchers[pattern](channel):
                    body = body or _two(channel, message)
                    named = b"$%d\r\n%b\r\n%b" % (len(pattern), pattern, body)
                    self._push(subscribers, Kind.PATTERN, named, publisher)
                    receivers += len(subscribers)
        return receivers

    def _deliver_to_shard(self, channel: bytes, message: bytes, publisher: Client | None) -> int:
        subscribers = self._shards.get(channel)
        if subscribers is None:
            return 0
        self._push(subscribers, Kind.SHARD, _two(channel, message), publisher)
        return len(subscribers)

    def _push(
        self, subscribers: dict[Client, None], kind: Kind, body: bytes, publisher: Client | None
    ) -> None:
        heads = _HEADS[kind]
        two = three = b""
        for client in subscribers:
            if client.proto == 2:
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
