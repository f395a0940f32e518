"""Coordinator: the leader of the first shard ends moves, and spreads the map.

The leaders of the other shards record what it sends them. It needs no memory: each heartbeat tells it what a
shard lacks.
"""

from __future__ import annotations

import logging

from ironkv.features.shards.directory import Directory
from ironkv.features.shards.histories import HistoryCheck
from ironkv.features.shards.messages import Envelope, Heartbeat, MapNews
from ironkv.features.shards.own_log import OwnLog
from ironkv.server.admission import Need
from ironkv.state.machine.shards.effects import Finish, Learn, RestartMove, SetMembers
from ironkv.state.tables.feature_level import RESTARTED_MOVES, SHARD_HISTORIES
from ironkv.state.tables.shard_map import Move, ShardMember

log = logging.getLogger(__name__)


class Coordinator:
    """Work of this node for the map, in the first shard or in another one."""

    def __init__(self, own: OwnLog, directory: Directory, check: HistoryCheck) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._check = check
        self._spread = 0
        """Version of the map that all leaders were last sent."""
        self._newest: Learn | None = None
        """Newest map that has arrived here."""
        directory.on(Heartbeat, self._on_heartbeat)
        directory.on(MapNews, self._on_map)

    @property
    def _coordinates(self) -> bool:
        return self._own.leads and self._own.sharding.is_first

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        if not self._coordinates:
            return
        own = self._own
        directory = self._directory
        name = envelope.shard
        known = own.sharding.map
        if own.sharding.has_had(heartbeat.version, heartbeat.map_digest) is False:
            return  # this node was deposed, or is about to stop
        self._send_map(envelope.node, heartbeat)  # also to a shard that was removed
        if not directory.is_from(envelope, name):
            return
        if directory.heard[name].heartbeat is heartbeat and heartbeat.members != known.by_name[name].members:
            own.submit((SetMembers, name), SetMembers(name, heartbeat.members), need=Need.NOTHING)
        move = known.running.get(name)
        if move is not None and (move.id, move.target) == (heartbeat.imported, name):
            finished = known.finished(move.id)
            if own.sharding.unexplained_slots(finished):  # this shard is the source, and has lost its freeze
                self._check.examine(finished)
            else:
                own.submit((Finish, move.id), Finish(move.id), need=Need.NOTHING)
        export = heartbeat.export
        if move is not None and export is not None and export.move == move.id and export.needs_restart:
            self._restart(move)

    def _restart(self, move: Move) -> None:
        """Thaw the slots of a move. If it finishes at the same time, the first of the two steps wins."""
        if self._group.keyspace.feature_level >= RESTARTED_MOVES:
            self._own.submit((RestartMove, move.id), RestartMove(move.id), need=Need.NOTHING)

    def _send_map(self, leader: ShardMember, heartbeat: Heartbeat) -> None:
        """Send the map and the histories to the leader of a shard, if its heartbeat shows older ones."""
        sharding = self._own.sharding
        has_had = sharding.has_had(heartbeat.version, heartbeat.map_digest)
        lacks_histories = (
            heartbeat.level >= SHARD_HISTORIES and heartbeat.newest_place < sharding.newest_place
        )
        if has_had is not False and (heartbeat.version < sharding.map.version or lacks_histories):
            follows = heartbeat.map_digest if has_had else b""
            self._directory.send([leader], MapNews(sharding.map, sharding.histories, follows))

    def poll(self) -> None:
        """Record the newest map; or send a changed one to the leaders of the other shards."""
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
        sharding = self._own.sharding
        if news.map.id != envelope.cluster or sharding.is_first:
            return
        # A first shard that was set back counts its versions again. If such a map replaced the one here, no
        # heartbeat would show any longer what has happened.
        if news.follows not in (b"", sharding.map.digest):
            return
        for history in news.histories:
            self._check.examine(history)
        if self._newest is None or news.map.version >= self._newest.map.version:
            self._newest = Learn(news.map, news.histories)
            self._own.wake()

    def _learn(self, news: Learn) -> None:
        """Log a map and its histories, unless the state has both, or contradicts the map."""
        sharding = self._own.sharding
        has_level = self._group.keyspace.feature_level >= SHARD_HISTORIES
        has_new_histories = has_level and sharding.with_histories(news.histories) != sharding
        if sharding.unexplained_slots(news.map):
            self._newest = None
            self._check.examine(news.map)
        elif news.map.version > sharding.map.version or has_new_histories:
            self._own.submit(Learn, news, need=Need.NOTHING)
        else:
            self._newest = None
