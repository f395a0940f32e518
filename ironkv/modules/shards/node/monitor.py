"""Reports unreachable shards, shards that are not in the slot map, and the age of that map."""

import logging
from typing import Final

from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.messages import Envelope, Heartbeat
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import ShardMember

log = logging.getLogger(__name__)

STRAY_MS: Final = 5_000.0
"""Time without a heartbeat after which a shard outside the map is forgotten."""


class ShardMonitor:
    """Observations for the node's log and for INFO. No decision of the cluster depends on them."""

    def __init__(self, own: OwnLog, directory: Directory) -> None:
        self._own = own
        self._directory = directory
        self._now_ms = own.group.scheduler.monotonic_ms
        self._version = 0
        self._version_ms = self._now_ms()
        """Monotonic time at which this node first saw `_version` of the map."""
        self._strays: dict[str, tuple[ShardMember, float]] = {}
        """For each running shard outside the map: its leader, and the monotonic time of its last heartbeat.
        """
        self._silent: set[str] = set()
        """Other shards whose heartbeats have stopped."""
        directory.on(Heartbeat, self._on_heartbeat)

    def poll(self) -> None:
        """Note when the map has changed."""
        sharding = self._own.sharding
        if sharding.map.version != self._version:
            self._version = sharding.map.version
            self._version_ms = self._now_ms()

    def report_silence(self) -> None:
        """Log when another shard falls silent, and when it is heard again."""
        directory = self._directory
        others = directory.heard.keys() - {self._own.sharding.name}
        silent = {name for name in others if directory.fresh(name) is None}
        for name in sorted(silent - self._silent):
            log.warning("no heartbeats from shard %s: it has no leader, or cannot be reached", name)
        for name in sorted((self._silent & others) - silent):
            log.info("shard %s is reachable again", name)
        self._silent = silent

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        if self._own.sharding.is_first and not self._directory.is_from(envelope, envelope.shard):
            self._strays[envelope.shard] = envelope.node, self._now_ms()

    @property
    def map_age_s(self) -> float:
        """Seconds for which this node has had its version of the map."""
        return (self._now_ms() - self._version_ms) / 1000

    def strays(self) -> dict[str, ShardMember]:
        """Return the shards that send heartbeats but are not in the slot map, as shard name -> leader.

        Such a shard was removed but not shut down, or was interrupted while it was being added. Only the
        first shard, which keeps the map, tracks them. On other shards the result is empty.
        """
        since_ms = self._now_ms() - STRAY_MS
        known = self._own.sharding.map.by_name
        for name, (_, heard_ms) in list(self._strays.items()):
            if heard_ms <= since_ms or name in known:
                del self._strays[name]
        return {name: leader for name, (leader, _) in self._strays.items()}
