"""Completes slot moves, and distributes the slot map from the first shard to all other shards.

The *first shard* keeps the authoritative slot map in its log. Its leader receives heartbeats from the leaders
of all shards. When the target of a slot move reports that it has all keys, the first shard logs `Finish`,
which makes the target the owner. When a heartbeat shows that a shard has an old map, the first shard sends
the current map, and that shard logs it as `Learn`.

Every heartbeat repeats the full status of its shard. So a new leader of the first shard needs no information
from its predecessor, and a lost message only causes a delay.
"""

from ironkv.modules.shards.machine.effects import Finish, Learn, RestartMove, SetMembers
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.histories import HistoryCheck
from ironkv.modules.shards.node.messages import Envelope, Heartbeat, MapNews
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import Move, ShardMember
from ironkv.server.admission import Need


class Coordinator:
    """Both sides of the map's distribution: the first shard sends the map, and the others record it."""

    def __init__(self, own: OwnLog, directory: Directory, check: HistoryCheck) -> None:
        self._own = own
        self._directory = directory
        self._check = check
        self._spread = 0
        """Version of the map that this node last sent to the leaders of the other shards."""
        self._newest: Learn | None = None
        """Newest map that has arrived from the first shard, until this shard's state has it."""
        directory.on(Heartbeat, self._on_heartbeat)
        directory.on(MapNews, self._on_map)

    @property
    def _coordinates(self) -> bool:
        return self._own.leads and self._own.sharding.is_first

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        """At the leader of the first shard, act on what another leader reports."""
        if not self._coordinates:
            return
        sharding = self._own.sharding
        if sharding.has_had(heartbeat.version, heartbeat.map_digest) is False:
            # The sender has a map that this log never had. Either this node has been deposed, or its shard
            # was set back and `HistoryCheck` is about to stop it. In both cases it must not decide anything.
            return
        # The map also goes to a shard that is no longer in it. That is how a shard learns of its removal.
        self._send_map(envelope.node, heartbeat)
        name = envelope.shard
        if not self._directory.is_from(envelope, name):
            return
        is_newest = self._directory.heard[name].heartbeat is heartbeat  # and not from a deposed leader
        if is_newest and heartbeat.members != sharding.map.by_name[name].members:
            self._own.submit((SetMembers, name), SetMembers(name, heartbeat.members), need=Need.NOTHING)
        move = sharding.map.running.get(name)
        if move is None:
            return
        if move.target == name and heartbeat.imported == move.id:
            self._finish(move)
        export = heartbeat.export
        if export is not None and export.move == move.id and export.needs_restart:
            self._restart(move)

    def _finish(self, move: Move) -> None:
        """Make the target the owner of the slots, now that it has all their keys."""
        sharding = self._own.sharding
        finished = sharding.map.finished(move.id)
        if sharding.unexplained_slots(finished):
            # The first shard is the source of this move, but its state has no freeze. An import is only
            # complete after the freeze, so this log must have been set back.
            self._check.examine(finished)
        else:
            self._own.submit((Finish, move.id), Finish(move.id), need=Need.NOTHING)

    def _restart(self, move: Move) -> None:
        """Restart a move that failed after its source had stopped serving the slots, by giving it a new id.

        The source then serves the slots again, and copies them from the beginning. It is safe if the target
        completes its import at the same moment: `Finish` and `RestartMove` go through the same log, and
        whichever comes second no longer finds the move's id and does nothing.
        """
        self._own.submit((RestartMove, move.id), RestartMove(move.id), need=Need.NOTHING)

    def _send_map(self, leader: ShardMember, heartbeat: Heartbeat) -> None:
        """Send the map and the histories to the leader of a shard, if its heartbeat shows older ones."""
        sharding = self._own.sharding
        has_had = sharding.has_had(heartbeat.version, heartbeat.map_digest)
        if has_had is False:
            return  # the receiver's map proves that this log was set back, and must not be overwritten
        lacks_map = heartbeat.version < sharding.map.version
        lacks_histories = heartbeat.newest_place < sharding.newest_place
        if lacks_map or lacks_histories:
            follows = heartbeat.map_digest if has_had else b""
            self._directory.send([leader], MapNews(sharding.map, sharding.histories, follows))

    def poll(self) -> None:
        """Log a map that has arrived. At the first shard, send a changed map to the other leaders."""
        own = self._own
        directory = self._directory
        known = self._own.sharding.map
        if self._newest is not None and own.leads:
            self._learn(self._newest)
        if self._coordinates and self._spread != known.version:
            self._spread = known.version
            for shard in known.shards[1:]:
                if (heard := directory.heard.get(shard.name)) is not None:
                    self._send_map(heard.leader, heard.heartbeat)

    def _on_map(self, envelope: Envelope, news: MapNews) -> None:
        """Keep a map of the first shard until `poll` can log it."""
        sharding = self._own.sharding
        if news.map.id != envelope.cluster or sharding.is_first:
            return
        # Accept only a successor of the map that this shard has. A first shard whose volumes were set back
        # gives out the same version numbers a second time, for different maps. The map here is the proof of
        # that, and if it were replaced, the first shard would never notice.
        if news.follows not in (b"", sharding.map.digest):
            return
        for history in news.histories:
            self._check.examine(history)
        if self._newest is None or news.map.version >= self._newest.map.version:
            self._newest = Learn(news.map, news.histories)
            self._own.wake()

    def _learn(self, news: Learn) -> None:
        """Log the slot map that the first shard has sent in `news`, unless `news` has nothing new.

        In addition to the map, `news` lists the shards that were restored from backups.

        A map is not logged if it moves slots to or from this shard, although this shard has no record of that
        move. Such a map suggests that some shard's disks were rolled back. It is passed to `HistoryCheck`,
        which decides whether this node must stop serving.
        """
        sharding = self._own.sharding
        has_new_histories = sharding.with_histories(news.histories) != sharding
        if sharding.unexplained_slots(news.map):
            self._newest = None
            self._check.examine(news.map)
        elif news.map.version > sharding.map.version or has_new_histories:
            self._own.submit(Learn, news, need=Need.NOTHING)
        else:
            self._newest = None
