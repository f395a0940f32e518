"""Directory: sends messages to other shards, and knows which node leads each of them.

Leaders are not part of the map, so that a failover does not need the first shard. Each leader sends
heartbeats instead: to all nodes when it is elected, and then to a few at a time. A node that lacks them asks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import ceil
from typing import Any, Final, NamedTuple, TypeVar

from ironkv.features.shards.messages import (
    SENDERS,
    AcceptedSender,
    Body,
    Envelope,
    Heartbeat,
    HeartbeatRequest,
    MoveProgress,
    Objection,
    decode_envelope,
)
from ironkv.features.shards.own_log import OwnLog
from ironkv.message_pack import Mismatch, pack_fast
from ironkv.replication.peers.shard_links import ShardLinks
from ironkv.replication.peers.wire import WireError
from ironkv.server.extension_point import ExtensionPoint
from ironkv.state.tables.shard_map import Shard, ShardMember

HEARTBEAT_MS: Final = 1_000.0
FANOUT: Final = 15
"""Nodes that get a leader's heartbeat in one interval, apart from the leader of the first shard."""
SILENT_ROUNDS: Final = 3
"""Missed heartbeats after which a shard counts as failed."""
URGENT_MS: Final = 100.0
"""Interval of the heartbeats for the first shard while a shard waits for its decision."""

B = TypeVar("B", bound=Body)


class Heard(NamedTuple):
    """Newest heartbeat of a shard."""

    leader: ShardMember
    heartbeat: Heartbeat
    at_ms: float
    """Time of the steady clock at its arrival."""


class Directory:
    """Messages and heartbeats of this node."""

    def __init__(self, own: OwnLog) -> None:
        self._own = own
        self._group = own.group
        self.links = ShardLinks(own.group.links)
        self.heard: dict[str, Heard] = {}
        """Newest heartbeat by the name of the shard. This shard's own is there while this node leads."""
        self.export_progress = ExtensionPoint[Callable[[], MoveProgress | None]](
            "Directory.export_progress", lambda: None
        )
        self._handlers: dict[type, list[Callable[[Envelope, Any], None]]] = {}
        self._turn = 0
        """Position among all nodes of the next one that gets a heartbeat."""
        self._due_ms = self._urgent_ms = self._ask_ms = 0.0
        self._version = 0
        """Version of the map at the last `_ask`."""
        self.silent_ms = SILENT_ROUNDS * HEARTBEAT_MS
        """Time without a heartbeat after which a shard counts as failed. It grows with the cluster."""
        self._announced: tuple[object, ...] = ()
        """What all nodes were last told, and `_reported` what the first shard was."""
        self._reported: tuple[object, ...] = ()
        self.on(Heartbeat, self._on_heartbeat)
        self.on(HeartbeatRequest, lambda envelope, ask: self._send_heartbeat([envelope.node]))

    # -- receiving

    def on(self, kind: type[B], handler: Callable[[Envelope, B], None]) -> None:
        """Call `handler` for each message of this kind."""
        self._handlers.setdefault(kind, []).append(handler)

    def receive(self, data: bytes, check_sender: Callable[[str, str], None] | None = None) -> None:
        """Handle a message. `check_sender` gets the id and the host of the node that it names as its sender.

        Raises WireError if the message is malformed, from another cluster, or not from that node.
        """
        try:
            envelope = decode_envelope(data)
        except (ValueError, Mismatch) as error:
            raise WireError(f"a malformed message of a shard: {error}") from error
        if check_sender is not None:
            check_sender(envelope.node.id, envelope.node.cluster_host)
        if envelope.cluster != self._own.sharding.map.id:
            raise WireError(f"it is of shard {envelope.shard!r} of another cluster")
        self._group.scheduler.contain(self._dispatch, envelope)

    def _dispatch(self, envelope: Envelope) -> None:
        if not (self._group.is_serving and self._may_send(envelope)):
            return
        history = self._own.sharding.history_of(envelope.token)
        if history is not None and envelope.place < history.place:
            if type(envelope.body) is not Objection:  # else its sender has stopped already
                self.send([envelope.node], Objection.of(history))
            return
        for handler in self._handlers.get(type(envelope.body), ()):
            handler(envelope, envelope.body)

    def ignore_all(self) -> None:
        """Handle no further message, because this node has stopped serving."""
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
        """Return whether a message comes from the shard that has this name in the map."""
        shard = self._own.sharding.map.by_name.get(name)
        return shard is not None and (shard.name, shard.token) == (envelope.shard, envelope.token)

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        known = self.fresh(envelope.shard)
        if self.is_from(envelope, envelope.shard) and (
            known is None or heartbeat.term >= known.heartbeat.term
        ):
            self.heard[envelope.shard] = Heard(envelope.node, heartbeat, self._group.scheduler.steady_ms())
            if self._group.leading:
                self._own.wake()

    # -- the other shards

    def fresh(self, name: str) -> Heard | None:
        """Return the newest heartbeat of a shard, unless it has been silent for too long."""
        heard = self.heard.get(name)
        is_fresh = heard is not None and self._group.scheduler.steady_ms() < heard.at_ms + self.silent_ms
        return heard if is_fresh else None

    def members(self, shard: Shard) -> tuple[ShardMember, ...]:
        """Return the members of a shard. Its own word counts more than the map."""
        if shard is self._own.sharding.own:
            return self._own.members()
        heard = self.fresh(shard.name) if shard.members else self.heard.get(shard.name)
        return shard.members if heard is None else heard.heartbeat.members

    def leader(self, shard: Shard) -> ShardMember | None:
        """Return the last known leader of a shard, or else any member. None if no member is known."""
        members = self.members(shard)
        if shard is self._own.sharding.own:
            name = self._group.redirects.last_leader
        else:
            name = heard.leader.id if (heard := self.heard.get(shard.name)) else None
        return next((each for each in members if each.id == name), members[0] if members else None)

    def other_nodes(self) -> list[ShardMember]:
        """Return the members of all other shards."""
        sharding = self._own.sharding
        return [
            each for shard in sharding.map.shards if shard is not sharding.own for each in self.members(shard)
        ]

    def hosts(self) -> list[tuple[str, str]]:
        """Return (id, host) of the nodes of all shards."""
        return [(each.id, each.cluster_host) for each in (*self._own.members(), *self.other_nodes())]

    def lowest_level(self) -> int:
        """Return the lowest feature level among the shards of the map; 0 until all have been heard."""
        sharding = self._own.sharding
        level = self._group.keyspace.feature_level
        for shard in sharding.map.shards:
            if shard is not sharding.own:
                heard = self.heard.get(shard.name)
                level = min(level, 0 if heard is None else heard.heartbeat.level)
        return level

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
                self.links.send(node.id, (node.cluster_host, node.cluster_port), data)

    def to_leader(self, shard: Shard, body: Body) -> None:
        """Send a message to the last known leader of a shard."""
        if (leader := self.leader(shard)) is not None:
            self.send([leader], body)

    def _send_heartbeat(self, nodes: Iterable[ShardMember]) -> None:
        if self._own.leads:
            self.send(nodes, self.heartbeat())

    def heartbeat(self) -> Heartbeat:
        """Return what this node reports of its shard."""
        group = self._group
        sharding = self._own.sharding
        members = self._own.members()
        me = group.settings.node.id
        move = sharding.move
        is_imported = sharding.imported is not None and sharding.imported.is_complete
        return Heartbeat(
            group.driver.core.term,
            sharding.map.version,
            self._own.shared_digest(),
            members,
            tuple(each.id for each in members if each.id != me and not group.links.online(each.id)),
            group.machine.applied,
            move.id if move is not None and is_imported else 0,
            self.export_progress.current(),
            group.settings.http.port if group.settings.http.enabled else 0,
            level=group.keyspace.feature_level,
            shared_index=sharding.shared_index,
            map_digest=sharding.map.digest,
            in_map=sharding.own is not None,
            newest_place=sharding.newest_place,
        )

    def poll(self) -> None:
        """Send the heartbeats that are due, and ask for those that are missing."""
        now = self._group.scheduler.steady_ms()
        version = self._own.sharding.map.version
        if now >= self._ask_ms or version != self._version:
            self._ask_ms = now + HEARTBEAT_MS
            self._version = version
            self._ask()
        if self._own.leads:
            self._lead(now)

    def _ask(self) -> None:
        sharding = self._own.sharding
        nodes = sum(len(shard.members) for shard in sharding.map.shards)
        own = 0 if sharding.own is None else len(sharding.own.members)
        self.links.expect(nodes - own, self._group.settings.limits.maxclients)
        self.silent_ms = SILENT_ROUNDS * HEARTBEAT_MS * max(1, ceil(nodes / FANOUT))
        self.heard = {name: heard for name, heard in self.heard.items() if name in sharding.map.by_name}
        for shard in sharding.map.shards:
            if shard is sharding.own:
                continue
            if self.fresh(shard.name) is None:
                self.send(self.members(shard), HeartbeatRequest())
            elif self._group.driver.core.leader is None:
                # This shard may have been replaced, which a node learns only in answer to a message.
                self.to_leader(shard, HeartbeatRequest())

    def _lead(self, now: float) -> None:
        sharding = self._own.sharding
        heartbeat = self.heartbeat()
        first = sharding.map.shards[0]
        announced = heartbeat.term, heartbeat.members, heartbeat.offline
        leader = self.leader(first)
        outcome = heartbeat.imported, heartbeat.export is not None and heartbeat.export.needs_restart
        reported = leader, heartbeat.version, heartbeat.shared, heartbeat.shared_index, outcome
        nodes: list[ShardMember] = []
        if announced != self._announced:
            nodes = self.other_nodes()
        elif now >= self._due_ms and (others := self.other_nodes()):
            start = self._turn % len(others)
            nodes = (others[start:] + others[:start])[:FANOUT]
            self._turn = start + FANOUT
        if (
            (sharding.is_undecided or sharding.own is None)
            and now >= self._urgent_ms
            and reported == self._reported
        ):
            nodes += self.members(first)  # its leader may have changed
        if nodes or now >= self._due_ms or reported != self._reported:
            self.send(dict.fromkeys(nodes if leader is None else [leader, *nodes]), heartbeat)
            self._announced = announced
            self._reported = reported
            self._urgent_ms = now + URGENT_MS
            if now >= self._due_ms:
                self._due_ms = now + HEARTBEAT_MS
