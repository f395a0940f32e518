"""Stops a node from serving when other shards prove that its whole shard has outdated data.

Raft protects a shard against the loss of a minority of its nodes. But Raft cannot notice that all the shard's
disks were rolled back to an old snapshot, or that the shard was replaced by a restored copy while its old
nodes still run. Such a shard would serve stale keys, or slots that it has given away. Only the other shards
can reveal this, mainly through the slot map, which the *first shard* keeps (DESIGN.md). There are three kinds
of *evidence*:

    ShardHistory   The first shard has recorded a later restore of this shard.
    ShownMap       This node is in the first shard, and another shard has a map that it never issued.
    ShardMap       A map moves slots to or from this shard, but this shard has no record of the move.

The last two kinds can be false alarms: a node that is merely lagging, or is a deposed leader, may not have
applied the entries that explain the map. So the node first confirms with a majority that its state is
current, and then checks the evidence again.

The decision to stop is not written to the Raft log, because the old nodes may have no majority. Each node
saves it in the file `stopped`, and forwards the evidence to the other members, which check it themselves. A
stopped node still takes part in Raft, and answers administrative commands. It deletes no keys, and sends
nothing to other shards.
"""

import logging
from collections.abc import Callable
from typing import Final

import msgspec

from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.messages import Envelope, Evidence, Heartbeat, Objection, ShownMap
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import ShardMap
from ironkv.modules.shards.state.sharding import ShardHistory, Sharding
from ironkv.state.slot_ranges import format_slots

log = logging.getLogger(__name__)

FILE: Final = "stopped"
REPEAT_MS: Final = 500.0
"""Interval at which a stopped node passes its evidence on."""


class StopRecord(msgspec.Struct):
    """Content of the file `stopped`."""

    reason: str
    objection: Objection | None = None


class HistoryCheck:
    """Examines evidence against this shard's log. `on_stop` is called once `reason` has been set."""

    def __init__(self, own: OwnLog, directory: Directory, on_stop: Callable[[], None]) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._on_stop = on_stop
        self._file = own.group.persistence.directory.path / FILE
        self._record = self._load()
        self._must_save = False
        self._is_confirming = False
        self._repeat_at_ms = 0.0
        directory.on(Heartbeat, self._on_heartbeat)
        directory.on(Objection, self._on_objection)
        if self._record is not None:
            self._log_stop()

    @property
    def reason(self) -> str:
        """Why this node has stopped serving; empty if it serves."""
        return "" if self._record is None else self._record.reason

    def _load(self) -> StopRecord | None:
        try:
            return msgspec.json.decode(self._file.read_bytes(), type=StopRecord)
        except FileNotFoundError:
            return None
        except OSError, msgspec.MsgspecError:
            return StopRecord(
                f"an earlier run had stopped serving, and its reason in the data directory's file `{FILE}` "
                "cannot be read"
            )

    def _on_heartbeat(self, envelope: Envelope, heartbeat: Heartbeat) -> None:
        if not self._own.sharding.is_first:
            return
        # The sender need not be in the map here. If it was added in the part of this log that was lost, only
        # its own map lists it.
        if heartbeat.in_map or self._directory.is_from(envelope, envelope.shard):
            self.examine(ShownMap(envelope.shard, heartbeat.version, heartbeat.map_digest))

    def _on_objection(self, envelope: Envelope, objection: Objection) -> None:
        if objection.evidence is not None:
            self.examine(objection.evidence)

    def examine(self, evidence: Evidence) -> None:
        """Stop serving if the evidence holds against the current state of this shard."""

        def confirmed(is_current: bool) -> None:
            self._is_confirming = False
            # Without a confirmation, the evidence arrives again with the next heartbeat.
            if is_current and not self._own.is_closed:
                self._stop_if_proven(evidence)

        if isinstance(evidence, ShardHistory):
            # A log never changes its own place. So lag does not matter, and no confirmation is needed.
            self._stop_if_proven(evidence)
        elif not self._is_confirming and reason_to_stop(self._own.sharding, evidence):
            self._is_confirming = True
            self._group.confirm(confirmed)

    def _stop_if_proven(self, evidence: Evidence) -> None:
        if self._record is None and (reason := reason_to_stop(self._own.sharding, evidence)):
            self._record = StopRecord(reason, Objection.of(evidence))
            self._must_save = True
            self._log_stop()
            self._on_stop()

    def _log_stop(self) -> None:
        log.error(
            "this node has stopped serving: %s. See ironkv/modules/shards/README.md#a-shard-has-stopped",
            self.reason,
        )

    def poll(self) -> None:
        """On a stopped node, write the file `stopped` and pass the evidence on to the other members."""
        now = self._group.scheduler.monotonic_ms()
        if self._record is None or now < self._repeat_at_ms:
            return
        self._repeat_at_ms = now + REPEAT_MS
        if self._must_save:
            self._save(msgspec.json.encode(self._record) + b"\n")
        if self._record.objection is not None:
            me = self._own.member()
            self._directory.send([each for each in self._own.members() if each != me], self._record.objection)

    def _save(self, data: bytes) -> None:
        def written(error: BaseException | None) -> None:
            if error is not None:
                self._must_save = True

        self._must_save = False
        self._group.persistence.write_file(self._file, data, written)


def reason_to_stop(sharding: Sharding, evidence: Evidence) -> str:
    """Return what the evidence proves if `sharding` is current, or an empty string if it proves nothing."""
    match evidence:
        case ShardHistory() if evidence.token == sharding.token and evidence.place > sharding.place:
            return f"{sharding.name} was replaced with --rejoin, and this node still has the old data"
        case ShownMap() if sharding.is_first and sharding.has_had(evidence.version, evidence.digest) is False:
            return (
                f"{evidence.shard} has a slot map (version {evidence.version}) that the log of "
                f"{sharding.name} never had, so the volumes of the first shard were rolled back to an older "
                "state"
            )
        case ShardMap() if slots := sharding.unexplained_slots(evidence):
            first_slot = slots & -slots  # the lowest bit; a list of all slots could be too long for an error
            return (
                f"the slot map gives slot {format_slots(first_slot)} to another owner, but {sharding.name} "
                "has no record of that move, so the volumes of a shard were rolled back to an older state"
            )
    return ""
