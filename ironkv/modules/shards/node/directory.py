"""Delivers messages between shards, and tracks which node leads each shard.

The slot map lists the nodes of each shard, but not its leader. The map is stored by the *first shard*, so if
it named leaders, every failover would need that shard to be available and to log an entry.

Instead, each leader announces itself with heartbeats, which are separate from Raft's. A new leader sends one
to all nodes of the other shards. After that, it sends a heartbeat every second, but only to the leader of the
first shard and to `FANOUT` other nodes, which take turns. The total traffic therefore grows only linearly
with the number of shards. A node that has not heard from a shard asks that shard's nodes for a heartbeat.
"""

from collections.abc import Callable, Iterable
from math import ceil
from typing import Any, Final, NamedTuple

from ironkv.message_pack import Mismatch, pack_fast
from ironkv.modules.shards.node.messages import (
    SENDERS,
    AcceptedSender,
    Body,
    Envelope,
    Heartbeat,
    HeartbeatRequest,
    MemberReport,
    MoveProgress,
    Objection,
    PublishedMessages,
    decode_envelope,
)
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.node.shard_links import ShardLinks
from ironkv.modules.shards.state.shard_map import Shard, ShardMember
from ironkv.replication.members.member_health import MemberHealth
from ironkv.replication.peers.wire import WireError
from ironkv.server.extension_point import ExtensionPoint

HEARTBEAT_MS: Final = 1_000.0
FANOUT: Final = 15
"""Number of nodes that get a leader's heartbeat in one interval, besides the leader of the first shard."""
SILENT_ROUNDS: Final = 3
"""Missed heartbeats after which a shard counts as failed."""
URGENT_MS: Final = 100.0
"""Interval of the heartbeats to the first shard while this shard waits for a decision from there."""


class Heard(NamedTuple):
    """The newest heartbeat of a shard, with its sender."""

    leader: ShardMember
    heartbeat: Heartbeat
    at_ms: float
    """Monotonic time at which the heartbeat arrived."""


class Directory:
    """This node's messages to and from other shards, and what it has learned from their heartbeats."""

    def __init__(self, own: OwnLog, member_health: MemberHealth) -> None:
        self._own = own
        self._group = own.group
        self._member_health = member_health
        self._began_ms = own.group.scheduler.monotonic_ms()
        self.links = ShardLinks(own.group.links)
        self.heard: dict[str, Heard] = {}
        """Newest heartbeat of each shard, by name. The leader of the first shard also hears its own."""
        self.export_progress = ExtensionPoint[Callable[[], MoveProgress | None]](
            "Directory.export_progress", lambda: None
        )
        self._handlers: dict[type, list[Callable[[Envelope, Any], None]]] = {}
        self._turn = 0
        """Index into `other_nodes` of the next node whose turn it is to get a heartbeat."""
        self._due_ms = 0.0
        """Monotonic time of the next regular heartbeat."""
        self._urgent_ms = 0.0
        """Monotonic time of the next urgent heartbeat, if one is needed."""
        self._ask_ms = 0.0
        """Monotonic time at which missing heartbeats are requested next."""
        self._version = 0
        """Version of the map when missing heartbeats were last requested."""
        self.silent_ms = SILENT_ROUNDS * HEARTBEAT_MS
        """Time without a heartbeat after which a shard counts as failed. It grows with the cluster."""
        self._announced: tuple[object, ...] = ()
        """Term and members that this leader last announced to all nodes."""
        self._reported: tuple[object, ...] = ()
        """Facts that this leader last reported to the first shard. A change is reported at once."""
        self.on(Heartbeat, self._on_heartbeat)
        self.on(HeartbeatRequest, lambda envelope, ask: self._send_heartbeat([envelope.node]))

    # -- receiving

    def on[B: Body](self, kind: type[B], handler: Callable[[Envelope, B], None]) -> None:
        """Call `handler` for each message of this kind."""
        self._handlers.setdefault(kind, []).append(handler)

    def receive(self, data: bytes, check_sender: Callable[[str, str], None] | None = None) -> None:
        """Decode a message from another shard, and pass it to the handlers for its type.

        `check_sender` gets the node id and host that the message claims as its sender, and must raise an
        exception if they do not match the connection. Raises WireError if the message is malformed, or comes
        from a different sharded cluster.
        """
        try:
            envelope = decode_envelope(data)
        except (ValueError, Mismatch) as error:
            raise WireError(f"malformed message from another shard: {error}") from error
        if check_sender is not None:
            check_sender(envelope.node.id, envelope.node.cluster_host)
        if envelope.cluster != self._own.sharding.map.id:
            raise WireError(f"the sender belongs to shard {envelope.shard!r} of another cluster")
        self._group.scheduler.contain(self._dispatch, envelope)

    def _dispatch(self, envelope: Envelope) -> None:
        if not (self._group.is_serving and self._may_send(envelope)):
            return
        history = self._own.sharding.history_of(envelope.token)
        if history is not None and envelope.place < history.place:
            # The sender's shard has been restored since, and this node of the old shard has survived. Its
            # messages describe data that no longer counts. Send it the proof, so that it stops serving. A
            # node that sends an objection has stopped already.
            if type(envelope.body) is not Objection:
                self.send([envelope.node], Objection.of(history))
            return
        for handler in self._handlers.get(type(envelope.body), ()):
            handler(envelope, envelope.body)

    def ignore_all(self) -> None:
        """Ignore all further messages. This is for a node that has stopped serving, or is no shard."""
        self._handlers.clear()

    def _may_send(self, envelope: Envelope) -> bool:
        """Return whether this kind of message is accepted from the shard that has sent it."""
        match SENDERS.get(type(envelope.body), AcceptedSender.IN_MAP):
            case AcceptedSender.ANY_SHARD:
                return True
            case AcceptedSender.IN_MAP:
                return self.is_from(envelope, envelope.shard)
            case AcceptedSender.FIRST_SHARD:
                return self.is_from(envelope, self._own.sharding.map.shards[0].name)

    def is_from(self, envelope: Envelope, name: str) -> bool:
        """Return whether a message comes from the shard that has this name in the slot map.

        The name alone is not enough, so the shard's random token is compared too. If a shard loses all its
        disks, its nodes restart as an empty cluster with the same name, but without the token.
        """
        shard = self._own.sharding.map.by_name.get(name)
        return shard is not None and (shard.name, shard.token) == (envelope.shard, envelope.token)

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        """Remember the heartbeat, unless a leader of a later term has been heard recently."""
        if not self.is_from(envelope, envelope.shard):
            return
        known = self.fresh(envelope.shard)
        if known is not None and heartbeat.term < known.heartbeat.term:
            return
        self.heard[envelope.shard] = Heard(envelope.node, heartbeat, self._group.scheduler.monotonic_ms())
        for member, report in zip(heartbeat.members, heartbeat.reports, strict=False):
            self._group.address_book.learn_of_other_shard((member.host, member.port), report.ports)
        if self._group.leading:
            self._own.wake()

    # -- the other shards

    def fresh(self, name: str) -> Heard | None:
        """Return the newest heartbeat of a shard, or None if there is none from the last `silent_ms`."""
        heard = self.heard.get(name)
        if heard is not None and self._group.scheduler.monotonic_ms() < heard.at_ms + self.silent_ms:
            return heard
        return None

    def is_committing(self, name: str) -> bool:
        """Return whether a shard is known to be at work on a step or a command (`OwnLog.is_committing`)."""
        if name == self._own.sharding.name:
            return self._own.is_committing
        heard = self.fresh(name)
        return heard is not None and heard.heartbeat.is_committing

    def is_silent(self, name: str) -> bool:
        """Return whether a shard has not been heard for `silent_ms`, although this node has listened."""
        has_listened = self._group.scheduler.monotonic_ms() >= self._began_ms + self.silent_ms
        return has_listened and self.fresh(name) is None

    def members(self, shard: Shard) -> tuple[ShardMember, ...]:
        """Return the members of a shard. A recent heartbeat is preferred to the map, which may lag behind."""
        if shard is self._own.sharding.own:
            return self._own.members()
        if shard.members:
            heard = self.fresh(shard.name)
        else:  # the shard has only just been added, and an old heartbeat is better than nothing
            heard = self.heard.get(shard.name)
        if heard is None:
            return shard.members
        return heard.heartbeat.members

    def leader(self, shard: Shard) -> ShardMember | None:
        """Return the last known leader of a shard, or else its first member. None if no member is known."""
        members = self.members(shard)
        leader_id = None
        if shard is self._own.sharding.own:
            leader_id = self._group.redirects.last_leader
        elif (heard := self.heard.get(shard.name)) is not None:
            leader_id = heard.leader.id
        for member in members:
            if member.id == leader_id:
                return member
        return members[0] if members else None

    def other_nodes(self) -> list[ShardMember]:
        """Return the members of all other shards."""
        sharding = self._own.sharding
        return [
            each for shard in sharding.map.shards if shard is not sharding.own for each in self.members(shard)
        ]

    def hosts(self) -> list[tuple[str, str]]:
        """Return (id, host) of the nodes of all shards."""
        return [(each.id, each.cluster_host) for each in (*self._own.members(), *self.other_nodes())]

    # -- sending

    def send(self, nodes: Iterable[ShardMember], body: Body) -> None:
        """Send a message to these nodes, which may include this one."""
        sharding = self._own.sharding
        me = self._own.member()
        envelope = Envelope(sharding.map.id, sharding.name, sharding.token, me, body, place=sharding.place)
        data = b""
        for node in nodes:
            if node == me:
                self._group.scheduler.call_later(0, lambda: self._dispatch(envelope))
            else:
                data = data or pack_fast(envelope)
                address = node.cluster_host, node.cluster_port
                self.links.send(node.id, address, data, is_published=type(body) is PublishedMessages)

    def to_leader(self, shard: Shard, body: Body) -> None:
        """Send a message to the last known leader of a shard."""
        if (leader := self.leader(shard)) is not None:
            self.send([leader], body)

    def _send_heartbeat(self, nodes: Iterable[ShardMember]) -> None:
        if self._own.leads:
            self.send(nodes, self.heartbeat())

    def heartbeat(self) -> Heartbeat:
        """Return a heartbeat that describes the current state of this shard."""
        group = self._group
        sharding = self._own.sharding
        members = self._own.members()
        me = group.settings.node.id
        imported_move = 0
        if sharding.move is not None and sharding.imported is not None and sharding.imported.is_complete:
            imported_move = sharding.move.id
        return Heartbeat(
            term=group.driver.core.term,
            version=sharding.map.version,
            shared=self._own.shared_digest(),
            members=members,
            offline=tuple(each.id for each in members if each.id != me and not group.links.online(each.id)),
            applied=group.machine.applied,
            imported=imported_move,
            export=self.export_progress.current(),
            http_port=group.settings.http.port if group.settings.http.enabled else 0,
            level=group.keyspace.feature_level,
            shared_index=sharding.shared_index,
            map_digest=sharding.map.digest,
            in_map=sharding.own is not None,
            newest_place=sharding.newest_place,
            reports=tuple(self._report(each.id) for each in members),
            is_committing=self._own.is_committing,
        )

    def _report(self, node: str) -> MemberReport:
        member_health = self._member_health
        return MemberReport(
            member_health.health(node), self._group.address_book.ports(node), member_health.applied(node)
        )

    def poll(self) -> None:
        """Send the heartbeats that are due, and ask for those that are missing."""
        now = self._group.scheduler.monotonic_ms()
        version = self._own.sharding.map.version
        if now >= self._ask_ms or version != self._version:
            self._ask_ms = now + HEARTBEAT_MS
            self._version = version
            self._adapt_to_map()
            self._request_missing_heartbeats()
        if self._own.leads:
            self._send_due_heartbeats(now)

    def _adapt_to_map(self) -> None:
        """Size the connections and the timeout for the number of nodes, and forget removed shards."""
        sharding = self._own.sharding
        all_nodes = sum(len(shard.members) for shard in sharding.map.shards)
        own_nodes = 0 if sharding.own is None else len(sharding.own.members)
        self.links.expect(all_nodes - own_nodes, self._group.settings.limits.maxclients)
        # A leader reaches only `FANOUT` nodes in each interval, so in a large cluster a node hears from it
        # less often. With a fixed timeout, healthy shards would count as failed.
        intervals_per_round = max(1, ceil(all_nodes / FANOUT))
        self.silent_ms = SILENT_ROUNDS * HEARTBEAT_MS * intervals_per_round
        self.heard = {name: heard for name, heard in self.heard.items() if name in sharding.map.by_name}

    def _request_missing_heartbeats(self) -> None:
        sharding = self._own.sharding
        for shard in sharding.map.shards:
            if shard is sharding.own:
                continue
            if self.fresh(shard.name) is None:
                self.send(self.members(shard), HeartbeatRequest())
            elif self._group.driver.core.leader is None:
                # This node has no leader, perhaps because its shard was replaced by a restore. It learns that
                # only from the `Objection` with which other shards answer, so it has to send them something.
                self.to_leader(shard, HeartbeatRequest())

    def _send_due_heartbeats(self, now: float) -> None:
        """Send this leader's heartbeat to the nodes that are due to get one.

        Whenever a heartbeat is sent, the leader of the first shard gets it too. That leader is also told
        immediately about changes that it must act on, such as a completed import, because clients may be
        waiting for a slot move to finish.
        """
        sharding = self._own.sharding
        heartbeat = self.heartbeat()
        first = sharding.map.shards[0]
        first_leader = self.leader(first)
        needs_restart = heartbeat.export is not None and heartbeat.export.needs_restart
        shown_to_clients = [(report.health, report.ports) for report in heartbeat.reports]
        announced = (heartbeat.term, heartbeat.members, heartbeat.offline, shown_to_clients)
        reported = (
            first_leader,
            heartbeat.version,
            heartbeat.shared,
            heartbeat.shared_index,
            heartbeat.imported,
            needs_restart,
        )
        has_news = reported != self._reported
        is_due = now >= self._due_ms

        nodes: list[ShardMember] = []
        if announced != self._announced:
            nodes = self.other_nodes()
        elif is_due:
            nodes = self._next_in_turn()
        waits_for_first_shard = sharding.is_undecided or sharding.own is None
        if waits_for_first_shard and not has_news and now >= self._urgent_ms:
            # The last report has had no effect. The first shard may have a new leader, so try all members.
            nodes += self.members(first)
        if not (nodes or is_due or has_news):
            return

        if first_leader is not None:
            nodes.insert(0, first_leader)
        self.send(dict.fromkeys(nodes), heartbeat)  # to each node once
        self._announced = announced
        self._reported = reported
        self._urgent_ms = now + URGENT_MS
        if is_due:
            self._due_ms = now + HEARTBEAT_MS

    def _next_in_turn(self) -> list[ShardMember]:
        """Return the next `FANOUT` nodes of the other shards, round robin."""
        others = self.other_nodes()
        if not others:
            return []
        start = self._turn % len(others)
        self._turn = start + FANOUT
        return (others[start:] + others[:start])[:FANOUT]
