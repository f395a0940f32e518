"""The source shard's side of a slot move: copying the keys to the target shard, and handing the slots over.

The source's leader sends the keys in batches called *parts*, and waits for the target to acknowledge each
one. Clients keep writing in that time, and a `Backlog` records which keys must be sent again. When only a few
are left, the leader logs `Freeze`, which makes requests for these slots wait, and sends the remaining keys.
The *first shard*, which keeps the slot map, then makes the target the owner. DESIGN.md has an example.

The progress of the copy is kept only in the leader's memory, so a new leader starts a new *attempt* from the
beginning. Each attempt opens with part 0, which has no keys. Attempts are ordered by Raft term, so the target
ignores late parts of an old attempt.

An attempt fails if the target runs out of memory, if the target's version is too old for a value, or if this
node cannot encode a value. The leader then opens a new attempt immediately, which makes the target delete the
partial copy. But the leader sends no keys while the same failure is likely to recur (`_Setback`). The reason
for such a wait is called an *obstacle*, and is shown to the operator.

If an attempt fails after `Freeze`, the leader asks the first shard to restart the move. The source must never
resume serving the slots by its own decision. Its last part may still reach the target, which would then
become the owner, and both shards would serve the slots.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from ironkv.errors import FatalError
from ironkv.features.memory.memory import human
from ironkv.modules.feeds.state.change_feeds import FEEDS
from ironkv.modules.shards.machine import parts
from ironkv.modules.shards.machine.effects import (
    Freeze,
    Part,
    PartWithPiece,
    PartWithScripts,
    attempt_after,
    size_of_part,
)
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.messages import Envelope, MoveProgress, PartAck, PartOffer, needs_level
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import Move, ShardMember
from ironkv.modules.shards.state.sharding import Attempt
from ironkv.replication.group import ITEM_MAX
from ironkv.replication.writes.batch import Batch
from ironkv.resp.quoting import quoted
from ironkv.server.admission import Need
from ironkv.state.commands.named_keys import named_keys
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.machine.items import commands_of
from ironkv.state.slot_ranges import bits_of, slots_in
from ironkv.state.tables.feature_level import OLDEST_PEER
from ironkv.system.clock import seconds_to_lose
from ironkv.system.resend_timer import ResendTimer

log = logging.getLogger(__name__)

RESEND_MS: Final = 100.0
"""Minimum time without an acknowledgement after which a part is sent again."""
RESEND_MAX_MS: Final = 5_000.0
"""Limit for that time while the target is silent or refuses the part, so that the move resumes soon."""
SLOW_LINK_FACTOR: Final = 24
"""Factor for that limit otherwise. The part is then probably on a slow link, which copies would flood."""
LEFT_KEYS: Final = 400
"""The slots are frozen once at most this many changed keys remain to be copied."""
LEFT_BYTES: Final = 4 << 20
"""Bytes of changed keys for which the target is assumed to have free memory after the freeze."""
CATCH_UP_MIN: Final = 20_000
"""Minimum number of changed keys that the source copies again before it gives up catching up.

If clients write faster than the source copies, the backlog never shrinks to `LEFT_KEYS`. So the source
freezes the slots anyway once it has copied more changed keys than this, and more than it copied in the first
pass.
"""
LARGE_RETRIES: Final = 2
"""Extra copies of changed large values before the freeze, beyond one for each large value in the slots.

Copying a large value after the freeze makes clients wait long, so the source first tries to catch the value
at a quiet moment. A value that changes during all these tries is copied after the freeze.
"""
RETRY_MS: Final = 1_000.0
"""Wait after the first failed attempt of a move."""
RETRY_MAX_MS: Final = 60_000.0
"""Limit for that wait, which doubles with each further failure."""
REFUSED_MAX_MS: Final = 1_000.0
"""Time for which the target may refuse a part of frozen slots before the attempt fails.

This is well below `gate.FROZEN_WAIT_MS`, so that the slots thaw before the waiting clients get TRYAGAIN.
"""
MORE_ROOM: Final = 1.25
"""Factor by which the target's free memory must grow to justify a new attempt regardless of the estimate."""
SKEW_MAX_MS: Final = 2_000
"""Maximum difference between the clocks of source and target. Moved keys may expire early by this much."""
PART_MAX: Final = ITEM_MAX // 2
"""Maximum bytes of a part, which must fit into one log entry and one frame.

Large values move in pieces, so only a key with a huge name can reach this limit.
"""
SCRIPT_MAX: Final = 1 << 20
"""Maximum bytes of a script that a move copies. For a longer one, the target answers NOSCRIPT."""


class _SlotTransfer:
    """The source's state for one attempt to copy the slots of a move."""

    def __init__(
        self, move: Move, attempt: Attempt, backlog: parts.Backlog, keys: int, frozen_at_ms: int
    ) -> None:
        self.move = move
        self.attempt = attempt
        self.backlog = backlog
        self.keys = keys
        """Number of keys in the slots when the attempt began."""
        self.opening = Part(move.id, attempt, 0, [], frozen_at_ms)
        """Part 0, which has no keys. It is also sent as a probe, because the answer describes the target."""
        self.part = self.opening
        """The part that was sent last. The next one is taken only after the target has applied this one."""
        self.scripts: set[bytes] = set()
        """SHA-1 of the scripts that this attempt has sent."""
        self.script_passes: set[bool] = set()
        """For each complete pass over the scripts, whether the slots were frozen. There is one of each."""
        self.level = OLDEST_PEER
        """Feature level that `part` needs."""
        self.is_confirmed = False
        """Whether the target has applied `part`."""
        self.is_complete = False
        """Whether the target has all keys. Only the decision of the first shard is missing then."""
        self.target_level = OLDEST_PEER
        """Highest feature level that the target has reported."""
        self.room: int | None = None
        """Bytes that the target could still import, by its last answer; None if it does not report that."""
        self.first_room: int | None = None
        """Value of `room` when the first keys were copied."""
        self.skew_ms = 0
        """Time by which the target's clock was ahead of this shard's, by its last answer."""
        self.target_ahead_ms = 0
        """Time that the target's clock still had to lose by running slowly, by its last answer."""
        self.obstacle = ""
        """Reason that the target gave in its last answer for refusing a part, or an empty string."""
        self.taken_at_ms = 0.0
        """Monotonic time at which `part` was taken from the backlog."""
        self.sent_to: ShardMember | None = None
        self.timer = ResendTimer(RESEND_MS, RESEND_MAX_MS)


@dataclass(slots=True)
class _Setback:
    """The last failure of a move, and the target's resources at that time."""

    move: Move
    reason: str
    """Why the source is not copying. Empty once it tries again."""
    target_level: int
    room: int | None
    wait_ms: float
    retry_at_ms: float
    is_frozen: bool
    """Whether the slots were frozen at the failure. Only the first shard can then unfreeze them."""


class Export(Observer):
    """Runs the source's side of slot moves. It is idle unless this node leads the source of a running move.

    `on_freezing` is called whenever the attribute `freezing` changes, so that the node can start to delay
    requests for the slots even before the freeze is applied.
    """

    def __init__(self, own: OwnLog, directory: Directory, on_freezing: Callable[[], None]) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._on_freezing = on_freezing
        self._transfer: _SlotTransfer | None = None
        self._setback: _Setback | None = None
        self._attempts = count()
        self.freezing: Move | None = None
        """The move whose `Freeze` is logged but not applied yet.

        The gate holds requests for its slots from this moment on. Otherwise writes would be logged behind the
        freeze, and the slot fence would fail them with TRYAGAIN.
        """
        directory.on(PartAck, self._on_ack)
        directory.export_progress.provide(self.progress)
        own.group.events.state_suspect.subscribe(self._abandon)
        own.group.keyspace.observers.add(self)

    def close(self) -> None:
        self._abandon()
        self._group.events.state_suspect.unsubscribe(self._abandon)
        self._group.keyspace.observers.remove(self)

    def progress(self) -> MoveProgress | None:
        """Return the progress of the running export, or None if this node is not exporting."""
        transfer = self._transfer
        if transfer is None:
            return None
        # Clients add and delete keys during the copy, so the final count may not be `transfer.keys`.
        if transfer.backlog.has_copied_all:
            copied = transfer.keys
        else:
            copied = min(transfer.backlog.copied, transfer.keys)
        setback = "" if self._setback is None else self._setback.reason
        obstacle = transfer.obstacle or setback or self._obstacle(transfer)
        is_frozen = self._own.sharding.is_frozen
        return MoveProgress(transfer.move.id, copied, transfer.keys, is_frozen, obstacle, self._needs_restart)

    @property
    def _needs_restart(self) -> bool:
        return self._setback is not None and self._setback.is_frozen

    def poll(self) -> None:
        """Begin, continue or abandon the export, as the map and this node's role require."""
        move = self._move_to_export()
        transfer = self._transfer
        if transfer is not None:
            term, _ = transfer.attempt
            # If this node has lost the leadership and won it back, the backlog lacks the writes in between.
            if transfer.move != move or term != self._group.driver.core.term:
                self._abandon()
                transfer = None
        if self.freezing is not None and Freeze not in self._own.in_flight:
            self.freezing = None
            self._on_freezing()
        if self._setback is not None and self._setback.move != move:
            self._setback = _after_restart(self._setback, move)
        if move is None:
            return
        if transfer is None:
            transfer = self._begin(move)
        try:
            self._continue(transfer)
        except Exception as error:
            self._on_exception(transfer, error)

    def _move_to_export(self) -> Move | None:
        """Return the running move if this node leads its source."""
        sharding = self._own.sharding
        move = sharding.move
        if move is not None and move.source == sharding.name and self._own.leads:
            return move
        return None

    def _begin(self, move: Move) -> _SlotTransfer:
        group = self._group
        db = self._group.keyspace.database(0)
        keys = sum(len(db.values[slot]) for slot in slots_in(move.slots))
        attempt = group.driver.core.term, next(self._attempts)
        self._transfer = _SlotTransfer(
            move, attempt, parts.Backlog(db, move.slots), keys, self._frozen_at_ms()
        )
        # This leader has applied the entries of all earlier leaders (`OwnLog.leads`), and keeps each of its
        # own batches until the entry is applied. So this event reports every further write.
        group.events.batch_applied.subscribe(self._on_applied)
        log.info("slot move %d: copying %d keys to %s", move.id, keys, move.target)
        return self._transfer

    def _frozen_at_ms(self) -> int:
        return self._group.keyspace.stamp_ms if self._own.sharding.is_frozen else 0

    def keys_replaced(self, replacement: Replacement) -> None:
        if replacement.cause is Cause.SNAPSHOT:  # the backlog lacks the writes of the skipped entries
            self._abandon()

    def _abandon(self) -> None:
        self._group.events.batch_applied.unsubscribe(self._on_applied)
        self._transfer = None

    def _on_exception(self, transfer: _SlotTransfer, error: Exception) -> None:
        """Fail the current attempt after an unexpected exception, and re-raise only a FatalError.

        The attempt cannot continue, because keys may have been removed from its backlog without being sent.
        """
        if isinstance(error, FatalError):
            raise error
        self._group.scheduler.report(self.poll, error)
        if isinstance(error, MemoryError):
            self._fail(transfer, "the source has too little free memory to copy a value")
        else:
            self._fail(transfer, f"the source has failed to copy a value: {error!r}")

    def _fail(self, transfer: _SlotTransfer, reason: str) -> None:
        """Abort an attempt, and record a setback that delays the next one."""
        self._abandon()
        wait_ms = RETRY_MS
        if self._setback is not None:
            wait_ms = min(2 * self._setback.wait_ms, RETRY_MAX_MS)
        self._setback = _Setback(
            move=transfer.move,
            reason=reason,
            target_level=transfer.target_level,
            room=transfer.first_room,
            wait_ms=wait_ms,
            retry_at_ms=self._group.scheduler.monotonic_ms() + wait_ms,
            is_frozen=self._own.sharding.is_frozen,
        )
        log.warning("slot move %d failed, and will be retried: %s", transfer.move.id, reason)
        self._own.wake()

    def _waits_after_setback(self, transfer: _SlotTransfer) -> bool:
        """Return whether to wait before copying keys, because the last attempt failed and this one would too.

        Without this check, keys that do not fit would fill the target's memory, be discarded, and be sent
        again in an endless loop. The wait ends early if the target's nodes are upgraded to a newer version,
        or get much more free memory.
        """
        setback = self._setback
        now = self._group.scheduler.monotonic_ms()
        if setback is None or not setback.reason:
            return False
        # The estimate of `_lack_of_room` may be too high. So if the target has much more memory, try again
        # whatever the estimate says.
        has_more_room = (
            transfer.room is not None
            and setback.room is not None
            and transfer.room > MORE_ROOM * max(setback.room, parts.PART_BYTES)
        )
        if not has_more_room and transfer.target_level <= setback.target_level:
            if now < setback.retry_at_ms:
                return True
            if reason := self._lack_of_room(transfer.move, transfer.room):
                setback.reason = reason
                # The estimate looks at every key of the slots, so repeat it less and less often.
                setback.wait_ms = min(2 * setback.wait_ms, RETRY_MAX_MS)
                setback.retry_at_ms = now + setback.wait_ms
                return True
        setback.reason = ""
        return False

    def _lack_of_room(self, move: Move, room: int | None) -> str:
        """Return an obstacle if the slots of a move probably need more than `room` bytes."""
        db = self._group.keyspace.database(0)
        needed = sum(db.bytes_of_slot(slot) for slot in slots_in(move.slots))
        if room is None or needed <= max(room, 0):
            return ""
        return (
            f"the target is too full: the slots need about {human(needed)} of memory, but the target can "
            f"import only {human(max(room, 0))}. Give the target more memory, or move fewer slots"
        )

    def _on_applied(self, batch: Batch, took_ns: int, has_failed: bool) -> None:
        """Add the keys that an applied batch may have changed to the backlog."""
        if (transfer := self._transfer) is not None:
            try:
                commands = batch.items
                if batch.typed:
                    commands = [command for item in batch.items for command in commands_of(item)]
                transfer.backlog.note_writes(named_keys(commands))
            except Exception as error:
                self._on_exception(transfer, error)

    def _continue(self, transfer: _SlotTransfer) -> None:
        """Take the next step of an attempt: send a part, send it again, wait, or freeze the slots."""
        if transfer.is_complete or self._reason_not_to_copy(transfer.move):
            return
        leader = self._directory.leader(self._own.sharding.map.by_name[transfer.move.target])
        if not transfer.is_confirmed:
            self._await_ack(transfer, leader)
        elif self._waits_after_setback(transfer):
            self._probe(transfer, leader)
        elif self._own.sharding.is_frozen or not self._is_nearly_done(transfer):
            self._copy_next(transfer, leader)
        elif self._obstacle(transfer):
            # Changes that are copied during this wait must not count towards `CATCH_UP_MIN`. Otherwise the
            # source would stop copying them, and they would pile up until after the freeze.
            transfer.backlog.copied_again = 0
            self._probe(transfer, leader)
        elif not self.freezing:
            self._freeze(transfer)

    def _await_ack(self, transfer: _SlotTransfer, leader: ShardMember | None) -> None:
        """Send the unacknowledged part again if that is due. Give up if clients wait for a refused part."""
        now = self._group.scheduler.monotonic_ms()
        may_be_underway = not transfer.obstacle and self._directory.fresh(transfer.move.target) is not None
        transfer.timer.set_limit(RESEND_MAX_MS * (SLOW_LINK_FACTOR if may_be_underway else 1))
        is_refused = transfer.obstacle and now >= transfer.taken_at_ms + REFUSED_MAX_MS
        if is_refused and self._own.sharding.is_frozen and not self._needs_restart:
            self._fail(transfer, transfer.obstacle)
        elif leader != transfer.sent_to or transfer.timer.is_due(now):
            self._send(transfer, transfer.part, leader)
            if transfer.part.number > 0:  # the opening is small, and needs no back-off
                transfer.timer.on_resend(now)

    def _probe(self, transfer: _SlotTransfer, leader: ShardMember | None) -> None:
        """Periodically send the empty part 0 again while waiting, to get a fresh status from the target.

        The target reports its free memory, feature level and clock only in its reply to a part. Without these
        probes, the source would never notice that the reason for waiting has gone.
        """
        transfer.timer.set_limit(RESEND_MAX_MS)
        if transfer.timer.is_due(self._group.scheduler.monotonic_ms()):
            self._send(transfer, transfer.opening, leader)

    def _freeze(self, transfer: _SlotTransfer) -> None:
        """Log `Freeze`, or fail the attempt if the target probably has no memory for the remaining keys.

        Failing now is better than failing after the freeze, when clients would have to wait until the first
        shard has restarted the move.
        """
        has_large = transfer.backlog.has_large_changes()
        # A new copy of a key frees the memory of the old one, whose size is not known here. So the target's
        # free memory says little. Compare the whole slots with the free memory before the first key.
        may_not_fit = has_large or transfer.backlog.changed_bytes() > max(transfer.room or 0, LEFT_BYTES)
        if may_not_fit and (reason := self._lack_of_room(transfer.move, transfer.first_room)):
            self._fail(transfer, reason)
            return
        self._own.submit(Freeze, Freeze(transfer.move.id), need=Need.NOTHING)
        if Freeze in self._own.in_flight:
            self.freezing = transfer.move
            self._on_freezing()

    def _is_nearly_done(self, transfer: _SlotTransfer) -> bool:
        """Return whether it is time to freeze, because further copying would not shorten the pause."""
        backlog = transfer.backlog
        if not backlog.has_copied_all:
            return False
        if backlog.copied_again > max(backlog.copied, CATCH_UP_MIN):
            return True  # clients write faster than the source copies
        if len(backlog.changed) > LEFT_KEYS:
            return False
        # Only a few keys are left, but one of them may be large. Copy it again before the freeze, if tries
        # remain. That is pointless while an obstacle delays the freeze: the value would only change again.
        may_retry = backlog.large_copied_again < backlog.large_copied + LARGE_RETRIES
        if not may_retry or self._obstacle(transfer):
            return True
        return not backlog.has_large_changes()

    def _reason_not_to_copy(self, move: Move) -> str:
        """Return why the slots may change in ways that the backlog would miss, or an empty string."""
        keyspace = self._group.keyspace
        if keyspace.upstream is not None:
            return "the source shard is still migrating from a Redis server: finish the migration first"
        if (rule := FEEDS.of(keyspace).in_slots(bits_of(move.slots))) is not None:
            stream = quoted(rule.stream)
            return f"slot {rule.slot} has the change feed {stream}: run CHANGEFEED DROP, or cancel the move"
        return ""

    def _obstacle(self, transfer: _SlotTransfer) -> str:
        """Return why the slots must not be frozen now, or an empty string if they may be.

        Frozen slots stay unavailable until the target has received the last keys, and the first shard has
        updated the map. So both of those shards must be reachable. The clocks of source and target must also
        agree, because moved keys could otherwise expire early.
        """
        shards = self._own.sharding.map.shards
        if reason := self._reason_not_to_copy(transfer.move):
            return reason
        for name in (shards[0].name, transfer.move.target):
            if name != transfer.move.source and self._directory.fresh(name) is None:
                return f"{name} has no leader, or cannot be reached"
        if abs(transfer.skew_ms) > SKEW_MAX_MS:
            return _clock_obstacle(transfer.skew_ms, self._group.time.ahead_ms, transfer.target_ahead_ms)
        return ""

    def _copy_next(self, transfer: _SlotTransfer, to: ShardMember | None) -> None:
        """Take the next part from the backlog, and send it."""
        number = transfer.part.number + 1
        if number == 1:
            transfer.first_room = transfer.room
        part, level = self._next_part(transfer, number)
        if level > transfer.target_level:
            self._fail(transfer, needs_level(level, transfer.target_level))
        elif size_of_part(part) > PART_MAX:
            self._fail(
                transfer,
                "the name of a key is too long to move: give that key a shorter name, or cancel the move",
            )
        else:
            transfer.part = part
            transfer.taken_at_ms = self._group.scheduler.monotonic_ms()
            transfer.level = level
            transfer.is_confirmed = False
            self._send(transfer, part, to)

    def _next_part(self, transfer: _SlotTransfer, number: int) -> tuple[Part, int]:
        """Return the next part, and the feature level that it needs."""
        head = transfer.move.id, transfer.attempt, number
        if scripts := self._take_scripts(transfer):
            return PartWithScripts(*head, [], self._frozen_at_ms(), False, scripts), OLDEST_PEER
        backlog = transfer.backlog
        records, piece, level = backlog.take()
        is_last = self._own.sharding.is_frozen and backlog.has_copied_all and not backlog.changed
        if piece is None:
            return Part(*head, records, self._frozen_at_ms(), is_last), level
        return PartWithPiece(*head, records, self._frozen_at_ms(), is_last, piece), level

    def _take_scripts(self, transfer: _SlotTransfer) -> tuple[tuple[bytes, bool], ...]:
        """Return the scripts for the next part: before the first key, and the newer ones after the freeze."""
        is_frozen = self._own.sharding.is_frozen
        if is_frozen in transfer.script_passes:
            return ()
        cache = self._group.keyspace.tables.scripts
        scripts: list[tuple[bytes, bool]] = []
        size = 0
        for sha, text in cache.texts.items():
            if sha not in transfer.scripts and len(text) <= SCRIPT_MAX:
                if size >= parts.PART_BYTES:
                    return tuple(scripts)
                transfer.scripts.add(sha)
                scripts.append((text, sha not in cache.evaluated))
                size += len(text)
        transfer.script_passes.add(is_frozen)
        return tuple(scripts)

    def _send(self, transfer: _SlotTransfer, part: Part, to: ShardMember | None) -> None:
        transfer.sent_to = to
        transfer.timer.on_send(self._group.scheduler.monotonic_ms())
        if to is not None:
            self._directory.send([to], PartOffer(part, self._own.shared_digest(), transfer.level))

    def _on_ack(self, envelope: Envelope, ack: PartAck) -> None:
        """Note what the target reports about the import, its free memory and its clock."""
        transfer = self._transfer
        if transfer is None or ack.move != transfer.move.id:
            return
        imported = ack.imported
        if imported is not None and imported.attempt == attempt_after(transfer.attempt):
            # The source has not opened that attempt. The target has, to get rid of this one.
            reason = (
                transfer.obstacle or "the target has discarded the copy: see the log of the target's leader"
            )
            self._fail(transfer, reason)
            return
        transfer.target_level = max(transfer.target_level, ack.level)
        transfer.room = ack.room
        transfer.target_ahead_ms = ack.ahead_ms
        transfer.obstacle = ack.obstacle
        transfer.skew_ms = ack.time_ms - self._group.leader_time_ms()
        if imported is not None:
            if imported.is_complete:  # perhaps by the attempt of an earlier leader
                transfer.is_complete = True
            elif imported.attempt == transfer.attempt and imported.parts > transfer.part.number:
                transfer.is_confirmed = True
                transfer.timer.on_answer(self._group.scheduler.monotonic_ms())
        self._own.wake()


def _after_restart(setback: _Setback, move: Move | None) -> _Setback | None:
    """Return `setback`, the record of a failed attempt, carried over to `move` if that is the same move.

    When the first shard restarts a move, it gives the move a new id, but the same target and slots. For any
    other move, the result is None. The record holds the retry delay. Without it, the restarted move would
    immediately copy and freeze the slots again, and fail in the same way.
    """
    if move is None or (move.target, move.slots) != (setback.move.target, setback.move.slots):
        return None
    return replace(setback, move=move, is_frozen=False)


def _clock_obstacle(skew_ms: int, source_ahead_ms: float, target_ahead_ms: float) -> str:
    """Return the message for a move that waits because the clocks of source and target differ too much.

    Each shard has a logical clock that never goes backwards. If that clock is ahead of the system clocks of
    the shard's machines, it runs slowly until they have caught up. `source_ahead_ms` and `target_ahead_ms`
    say how far each shard's clock is ahead of its machines, and `skew_ms` is the target's clock minus the
    source's. If running slowly will remove enough of the skew, the message also says when the move will
    continue.
    """
    text = f"the clocks of the source and target shards differ by {abs(skew_ms) // 1000} s"
    if skew_ms > 0:
        later = "target"
        later_ms = target_ahead_ms
        earlier_ms = source_ahead_ms
    else:
        later = "source"
        later_ms = source_ahead_ms
        earlier_ms = target_ahead_ms
    # While both clocks run slowly, their difference stays the same. It shrinks only afterwards.
    needed_ms = abs(skew_ms) - SKEW_MAX_MS + earlier_ms
    if needed_ms > later_ms:
        return text
    wait_s = seconds_to_lose(needed_ms)
    return f"{text}: the {later} is slowing its clock down, and the move continues in about {wait_s} s"
