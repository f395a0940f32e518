"""Reports on the shards of a cluster: SHARDS STATUS, MAP and SIZES, INFO fields, and the data for CLUSTER."""

from typing import Any

from msgspec.structs import replace

from ironkv.errors import CommandError
from ironkv.features.cluster.peers import Peer, ShardView, node_id, own_view
from ironkv.message_pack import pack_fast
from ironkv.modules.shards.commands.shards import NOT_SHARDED
from ironkv.modules.shards.node.messages import Heartbeat, MemberReport, MoveProgress
from ironkv.modules.shards.node.shards import ShardNode, Shards
from ironkv.modules.shards.state.former_sharding import FORMER_SHARDING
from ironkv.modules.shards.state.shard_map import MOVE_SLOTS, Move, Shard, ShardMember
from ironkv.replication.members.address_book import ClientPorts
from ironkv.replication.members.member_health import Health
from ironkv.resp.replies import Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.table import Args
from ironkv.state.slot_ranges import bits_of, format_ranges, parse_ranges, slots_in
from ironkv.system.machine_id import machine_id


class ShardStatus(Feature):
    """Reports what this node knows about all shards. The leader of the first shard has the freshest news."""

    def __init__(self, server: Server, shards: Shards) -> None:
        super().__init__(server)
        self._shards = shards

    @property
    def _node(self) -> ShardNode:
        if self._shards.node is None:
            raise CommandError(NOT_SHARDED)
        return self._shards.node

    def views(self) -> list[ShardView]:
        """Return a description of each shard, for commands such as CLUSTER SHARDS and CLUSTER NODES.

        The shards are in the order of the slot map. If this node's own shard is not in the map, it comes
        last. A cluster without shards appears as a single shard that owns all slots.
        """
        own = own_view(self.server)
        if self._shards.node is None:
            if self._shards.unjoined.refuses:
                own = replace(own, slots=())
            if (former := FORMER_SHARDING.of(self.keyspace)) is not None:  # an epoch never falls
                own = replace(own, map_version=former.sharding.map.version)
            return [own]
        sharding = self._node.own.sharding
        slots = () if sharding.own is None else sharding.own.slots
        own = replace(own, slots=slots, map_version=sharding.map.version)
        views = [own if shard is sharding.own else self._view(shard) for shard in sharding.map.shards]
        if sharding.own is None:
            views.append(own)
        return views

    def _view(self, shard: Shard) -> ShardView:
        """Return the view of another shard, from the map and from the shard's last heartbeat."""
        directory = self._node.directory
        leader = directory.leader(shard)
        heard = directory.heard.get(shard.name)
        heartbeat = None if heard is None else heard.heartbeat
        # Only its leader reports on a shard. Without one, none of its nodes is known to run.
        is_silent = directory.is_silent(shard.name)
        peers = []
        for member in directory.members(shard):
            report = _report_on(member, heartbeat)
            peers.append(
                Peer(
                    member.id,
                    node_id(shard.name, member.id),
                    member.host,
                    report.ports,
                    member.cluster_port,
                    is_me=False,
                    is_master=member == leader,
                    votes=True,
                    health=Health.FAILED if is_silent else report.health,
                    offset=report.applied,
                    lag_ms=0,
                )
            )
        peers.sort(key=lambda peer: not peer.is_master)
        term = 0 if heartbeat is None else heartbeat.term
        is_up = directory.fresh(shard.name) is not None
        return ShardView(shard.name, shard.slots, term, peers, is_up, self._node.own.sharding.map.version)

    def _heartbeat(self, name: str) -> Heartbeat | None:
        """Return what the leader of a shard has last reported."""
        node = self._node
        if name == node.own.sharding.name:
            return node.directory.heartbeat()
        heard = node.directory.heard.get(name)
        return None if heard is None else heard.heartbeat

    @serves("SHARDS|MAP")
    def shards_map(self, client: Client, args: Args) -> Reply:
        """Return the encoded map, in the form that SHARDS JOIN takes."""
        return pack_fast(self._node.own.sharding.map)

    @serves("SHARDS|SIZES")
    def shards_sizes(self, client: Client, args: Args) -> Reply:
        """Return the estimated bytes of the keys in each of the given hash slots: SHARDS SIZES slots.

        This also works in a cluster without shards, because `ironkv shards` plans the first slot moves before
        it enables sharding.
        """
        slots = slots_in(parse_ranges(args[2].decode("latin-1")))
        if len(slots) > MOVE_SLOTS:
            raise CommandError(f"ERR SHARDS SIZES takes at most {MOVE_SLOTS} slots")
        db = self.keyspace.database(0)
        return [db.bytes_of_slot(slot) for slot in slots]

    @serves("SHARDS|STATUS")
    def shards_status(self, client: Client, args: Args) -> Reply:
        """Return this shard, the version of its map, all shards, and the moves in their order."""
        return self._status(client.is_tls)

    def _status(self, is_tls: bool = False) -> dict[bytes, Any]:
        sharding = self._node.own.sharding
        return {
            b"shard": sharding.name.encode(),
            b"token": sharding.token,
            b"in_map": int(sharding.own is not None),
            b"version": sharding.map.version,
            b"shards": [self._shard(view, is_tls) for view in self.views()[: len(sharding.map.shards)]],
            b"moves": [self._move(move) for move in sharding.map.moves],
        }

    def _shard(self, view: ShardView, is_tls: bool) -> Reply:
        heartbeat = self._heartbeat(view.name)
        sharding = self._node.own.sharding
        history = sharding.history_of(sharding.map.by_name[view.name].token)
        members: list[Reply] = [
            {
                b"id": peer.name.encode(),
                b"host": peer.host.encode(),
                b"port": peer.ports.of_kind(is_tls),
                b"role": b"leader" if peer.is_master and view.is_up else b"follower",
                b"online": int(not peer.has_failed),
            }
            for peer in view.peers
        ]
        return {
            b"name": view.name.encode(),
            b"slots": format_ranges(view.slots).encode(),
            b"up": int(view.is_up),
            b"version": 0 if heartbeat is None else heartbeat.version,
            b"members": members,
            b"http_port": 0 if heartbeat is None else heartbeat.http_port,
            b"history": b"" if history is None else history.name.encode(),
        }

    def _move(self, move: Move) -> Reply:
        """Describe a move, with the progress from the last heartbeat of its source."""
        heartbeat = self._heartbeat(move.source)
        progress = None if heartbeat is None else heartbeat.export
        if progress is None or progress.move != move.id:
            progress = MoveProgress(move.id, copied=0, keys=0, is_frozen=False, obstacle="")
        if progress.is_frozen:
            state = b"frozen"
        elif self._node.own.sharding.map.running.get(move.source) == move:
            state = b"copying"
        else:
            state = b"waiting"
        return {
            b"id": move.id,
            b"source": move.source.encode(),
            b"target": move.target.encode(),
            b"slots": format_ranges(move.slots).encode(),
            b"state": state,
            b"copied": progress.copied,
            b"keys": progress.keys,
            b"obstacle": progress.obstacle.encode(),
        }

    def stats(self) -> dict[str, Any] | None:
        """Return SHARDS STATUS and this shard's own figures for the HTTP port, or None without shards."""
        if self._shards.node is None or self.group.loading:
            return None
        status = self._status()
        progress = self._node.export.progress()
        del status[b"token"]
        return {
            **_plain(status),
            "slots": self._node.own.sharding.owned.count(1),
            "slots_moving": self._slots_moving(),
            "stopped": self._node.history_check.reason,
            "held_seconds": self._node.gate.frozen_s,
            "move_blocked": progress is not None and bool(progress.obstacle),
            "move_keys": 0 if progress is None else progress.keys,
            "move_copied": 0 if progress is None else progress.copied,
        }

    def _slots_moving(self) -> int:
        move = self._node.own.sharding.move
        return 0 if move is None else bits_of(move.slots).bit_count()

    @reports("cluster")
    def _fields(self) -> Fields:
        if self._shards.node is None:
            if self._shards.unjoined.refuses:
                yield "shard_unjoined", 1
            if (former := FORMER_SHARDING.of(self.keyspace)) is not None:
                yield "shard_last_map_version", former.sharding.map.version
            return
        sharding = self._node.own.sharding
        progress = self._node.export.progress()
        moving = self._slots_moving()
        monitor = self._node.monitor
        yield "shard_name", sharding.name
        yield "shard_history_place", sharding.place
        yield "shard_stopped", self._node.history_check.reason
        yield "shard_map_version", sharding.map.version
        yield "shard_map_age_seconds", int(monitor.map_age_s)
        yield "shard_count", len(sharding.map.shards)
        yield "shard_count_down", sum(not view.is_up for view in self.views())
        yield "shard_slots", sharding.owned.count(1)
        yield "shard_slots_moving", moving
        yield "shard_slots_held", moving if sharding.is_undecided else 0
        yield "shard_held_seconds", int(self._node.gate.frozen_s)
        yield "shard_moves", len(sharding.map.moves)
        yield "shard_move_obstacle", "" if progress is None else progress.obstacle
        yield "shard_users_obstacle", self._node.distribution.obstacle
        strays = (f"{name}={each.host}:{each.port}" for name, each in monitor.strays().items())
        yield "shard_strays", ",".join(strays)
        yield "shard_machine", machine_id()


def _report_on(member: ShardMember, heartbeat: Heartbeat | None) -> MemberReport:
    """Return what a heartbeat says about a member."""
    ports = ClientPorts(member.port, member.port)
    if heartbeat is None:
        return MemberReport(Health.ONLINE, ports, 0)
    for reported, report in zip(heartbeat.members, heartbeat.reports, strict=False):
        if reported == member:
            return report
    if member.id in heartbeat.offline:
        return MemberReport(Health.FAILED, ports, 0)
    return MemberReport(Health.ONLINE, ports, heartbeat.applied)


def _plain(reply: Any) -> Any:
    """Return a reply with strings in place of bytes."""
    if isinstance(reply, dict):
        return {name.decode(): _plain(value) for name, value in reply.items()}
    if isinstance(reply, list):
        return [*map(_plain, reply)]
    return reply.decode() if isinstance(reply, bytes) else reply
