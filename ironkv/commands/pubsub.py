"""Publish/subscribe commands: SUBSCRIBE and its variants, PUBLISH, PUBSUB.

https://redis.io/docs/latest/develop/interact/pubsub/

Messages are not part of the replicated state. Subscribers on all nodes receive them at most once, and no node
keeps them. So these commands are LOCAL, and work without a leader.
"""

from __future__ import annotations

from ironkv.commands.containers import container, wrong_subcommand
from ironkv.commands.costs.meter import check_local
from ironkv.commands.patterns import compile_ns, match_ns, matcher
from ironkv.commands.session import Session
from ironkv.commands.subscriptions import Kind, count
from ironkv.commands.table import Args, Route, command
from ironkv.resp.replies import Push, Pushes, Reply

# -- subscribing


def _subscribe(session: Session, kind: Kind, names: list[bytes]) -> Reply:
    confirmations = Pushes()
    for name in names:
        session.node.pubsub.subscribe(session, kind, name)
        total = count(session.subscriptions, kind)
        confirmations.append(Push([kind.value + b"subscribe", name, total]))
    return confirmations


def _unsubscribe(session: Session, kind: Kind, names: list[bytes]) -> Reply:
    """Unsubscribe from these names, or from all if there are none.

    The reply has at least one confirmation, even if the connection has no subscription.
    """
    if not names and session.subscriptions is not None:
        names = list(session.subscriptions[kind])
    word = kind.value + b"unsubscribe"
    if not names:
        return Pushes([Push([word, None, count(session.subscriptions, kind)])])
    confirmations = Pushes()
    for name in names:
        session.node.pubsub.unsubscribe(session, kind, name)
        confirmations.append(Push([word, name, count(session.subscriptions, kind)]))
    return confirmations


@command(
    "SUBSCRIBE",
    -2,
    Route.LOCAL,
    "pubsub noscript loading stale +after_pending +for_subscribers +subscribes +needs_connection",
)
def subscribe(session: Session, args: Args) -> Reply:
    """SUBSCRIBE channel [channel ...]."""
    return _subscribe(session, Kind.CHANNEL, args[1:])


@command(
    "UNSUBSCRIBE",
    -1,
    Route.LOCAL,
    "pubsub noscript loading stale +after_pending +for_subscribers +needs_connection",
)
def unsubscribe(session: Session, args: Args) -> Reply:
    """UNSUBSCRIBE [channel [channel ...]]."""
    return _unsubscribe(session, Kind.CHANNEL, args[1:])


@command(
    "PSUBSCRIBE",
    -2,
    Route.LOCAL,
    "pubsub noscript loading stale "
    "+after_pending +for_subscribers +subscribes +takes_patterns +needs_connection",
)
def psubscribe(session: Session, args: Args) -> Reply:
    """PSUBSCRIBE pattern [pattern ...]."""
    check_local(sum(map(compile_ns, args[1:])), session.node.settings.limits.max_read_work_ms)
    return _subscribe(session, Kind.PATTERN, args[1:])


@command(
    "PUNSUBSCRIBE",
    -1,
    Route.LOCAL,
    "pubsub noscript loading stale +after_pending +for_subscribers +needs_connection",
)
def punsubscribe(session: Session, args: Args) -> Reply:
    """PUNSUBSCRIBE [pattern [pattern ...]]."""
    return _unsubscribe(session, Kind.PATTERN, args[1:])


@command(
    "SSUBSCRIBE",
    -2,
    Route.LOCAL,
    "pubsub noscript loading stale +after_pending +for_subscribers +subscribes +needs_connection",
    keys=(1, -1, 1),
    key_flags="not_key",
)
def ssubscribe(session: Session, args: Args) -> Reply:
    """SSUBSCRIBE shardchannel [shardchannel ...]."""
    return _subscribe(session, Kind.SHARD, args[1:])


@command(
    "SUNSUBSCRIBE",
    -1,
    Route.LOCAL,
    "pubsub noscript loading stale +after_pending +for_subscribers +needs_connection",
    keys=(1, -1, 1),
    key_flags="not_key",
)
def sunsubscribe(session: Session, args: Args) -> Reply:
    """SUNSUBSCRIBE [shardchannel [shardchannel ...]]."""
    return _unsubscribe(session, Kind.SHARD, args[1:])


# -- publishing


@command("PUBLISH", 3, Route.LOCAL, "pubsub loading stale fast +publishes +may_replicate +any_node")
def publish(session: Session, args: Args) -> Reply:
    """PUBLISH channel message: reply with the number of receivers on this node, as in Redis Cluster.

    The message goes to the other nodes, too. The number of receivers there would take a round trip.
    """
    return session.node.pubsub.publish(args[1], args[2], session)


@command(
    "SPUBLISH",
    3,
    Route.LOCAL,
    "pubsub loading stale fast +publishes +may_replicate +any_node",
    keys=(1, 1, 1),
    key_flags="not_key",
)
def spublish(session: Session, args: Args) -> Reply:
    """SPUBLISH shardchannel message: send it to all nodes, because every node holds all slots."""
    return session.node.pubsub.publish_to_shard(args[1], args[2], session)


# -- inspecting


container(
    "PUBSUB",
    """
CHANNELS [<pattern>]
    Return the currently active channels matching a <pattern> (default: '*').
NUMPAT
    Return number of subscriptions to patterns.
NUMSUB [<channel> ...]
    Return the number of subscribers for the specified channels, excluding
    pattern subscriptions(default: no channels).
SHARDCHANNELS [<pattern>]
    Return the currently active shard level channels matching a <pattern> (default: '*').
SHARDNUMSUB [<shardchannel> ...]
    Return the number of subscribers for the specified shard level channel(s)
""",
    traits="+describes_node",
)


def _matching(session: Session, kind: Kind, args: Args) -> Reply:
    """Return the channels that have subscribers on this node."""
    if len(args) > 3:
        raise wrong_subcommand(args)
    names = session.node.pubsub.audience(kind)
    if len(args) == 2:
        return list(names)
    check_local(match_ns(args[2], len(names), lambda: names), session.node.settings.limits.max_read_work_ms)
    matches = matcher(args[2])
    return [name for name in names if matches(name)]


def _numbers(session: Session, kind: Kind, channels: list[bytes]) -> Reply:
    names = session.node.pubsub.audience(kind)
    found: list[Reply] = []
    for channel in channels:
        found += channel, len(names.get(channel, ()))
    return found


@command("PUBSUB|CHANNELS", -2, Route.LOCAL, "pubsub loading stale +harmless")
def pubsub_channels(session: Session, args: Args) -> Reply:
    """PUBSUB CHANNELS [pattern]: list channels with subscribers on this node."""
    return _matching(session, Kind.CHANNEL, args)


@command("PUBSUB|NUMSUB", -2, Route.LOCAL, "pubsub loading stale")
def pubsub_numsub(session: Session, args: Args) -> Reply:
    """PUBSUB NUMSUB [channel [channel ...]]: count the subscribers on this node."""
    return _numbers(session, Kind.CHANNEL, args[2:])


@command("PUBSUB|NUMPAT", 2, Route.LOCAL, "pubsub loading stale")
def pubsub_numpat(session: Session, args: Args) -> Reply:
    """PUBSUB NUMPAT: count the patterns with subscribers on this node."""
    return len(session.node.pubsub.audience(Kind.PATTERN))


@command("PUBSUB|SHARDCHANNELS", -2, Route.LOCAL, "pubsub loading stale")
def pubsub_shardchannels(session: Session, args: Args) -> Reply:
    """PUBSUB SHARDCHANNELS [pattern]: list shard channels with subscribers on this node."""
    return _matching(session, Kind.SHARD, args)


@command("PUBSUB|SHARDNUMSUB", -2, Route.LOCAL, "pubsub loading stale")
def pubsub_shardnumsub(session: Session, args: Args) -> Reply:
    """PUBSUB SHARDNUMSUB [shardchannel [shardchannel ...]]: count the subscribers on this node."""
    return _numbers(session, Kind.SHARD, args[2:])
