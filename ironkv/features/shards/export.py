"""Export: the leader of a move's source copies the slots to the target, and freezes them near the end.

Only this leader knows how far it has come. The next one begins a new attempt, which the target prefers.

An attempt may also fail: the target discards it, lacks a feature level, or this node cannot encode a value.
The leader then opens a new attempt at once, which frees the target's memory. But it copies nothing until
another try may succeed, and reports the reason as an obstacle meanwhile (`_Setback`). If the slots are frozen
already, it asks the first shard to restart the move, which thaws them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from ironkv.errors import Fault
from ironkv.features.memory.memory import human
from ironkv.features.shards.directory import Directory
from ironkv.features.shards.messages import Envelope, MoveProgress, PartAck, PartOffer, needs_level
from ironkv.features.shards.own_log import OwnLog
from ironkv.replication.batch import Batch
from ironkv.replication.group import ITEM_MAX
from ironkv.server.admission import Need
from ironkv.state.commands.admin.memory import slot_bytes
from ironkv.state.commands.named_keys import named_keys
from ironkv.state.machine.items import commands_of
from ironkv.state.machine.shards import parts
from ironkv.state.machine.shards.effects import Freeze, Part, PartWithPiece, attempt_after, size_of_part
from ironkv.state.tables.feature_level import MOVES_IN_PIECES, SHARDS
from ironkv.state.tables.shard_map import Move, ShardMember, slots_in
from ironkv.state.tables.sharding import Attempt
from ironkv.system.clock import seconds_to_lose

log = logging.getLogger(__name__)

RESEND_MS: Final = 100.0
RESEND_MAX_MS: Final = 5_000.0
"""Time without a receipt after which a part is sent again. It doubles, because a large part takes long."""
LEFT_KEYS: Final = 400
"""Number of changed keys that may be left when the slots are frozen."""
LEFT_BYTES: Final = 4 << 20
"""Memory of changed keys that any target takes while the slots are frozen."""
CATCH_UP_MIN: Final = 20_000
"""Changed keys that are copied in any case. After so many, or as many as the slots have, they are frozen.

So a move ends even if clients write faster than it copies.
"""
LARGE_RETRIES: Final = 2
"""Further copies of changed large values before the freeze, beyond one for each large value of the slots.

A value that changes during these, too, is copied while its clients wait.
"""
RETRY_MS: Final = 1_000.0
RETRY_MAX_MS: Final = 60_000.0
"""Time between a failed attempt and the next one. It doubles with each failure of a move."""
REFUSED_MAX_MS: Final = 1_000.0
"""Time for which the target may refuse a part of frozen slots. It is well below `gate.HOLD_MS`."""
MORE_ROOM: Final = 1.25
"""Factor by which the target's room must have grown for an attempt that is not expected to fit."""
SKEW_MAX_MS: Final = 2_000
"""Maximum difference between the clocks of source and target. Keys would expire early by that much."""
PART_MAX: Final = ITEM_MAX // 2
"""Maximum bytes of a part, which must fit into one entry and one frame. Only a huge key comes near it."""


class _SlotTransfer:
    """One attempt to copy the slots of a move."""

    def __init__(
        self, move: Move, attempt: Attempt, backlog: parts.Backlog, keys: int, frozen_at_ms: int
    ) -> None:
        self.move = move
        self.attempt = attempt
        self.backlog = backlog
        self.keys = keys
        self.opening = Part(move.id, attempt, 0, [], frozen_at_ms)
        self.part = self.opening
        """Newest part. The next one is taken once the target has applied it."""
        self.level = SHARDS
        """Feature level that `part` needs."""
        self.is_confirmed = self.is_complete = False
        self.target_level = SHARDS
        self.room: int | None = None
        """Bytes that the target could still import at its last receipt; None if it does not tell."""
        self.first_room: int | None = None
        """Value of `room` when the first keys were copied."""
        self.skew_ms = 0
        """Time by which the target's clock was ahead at its last receipt."""
        self.target_ahead_ms = 0
        """Time that the target's clock had yet to lose then."""
        self.obstacle = ""
        self.taken_at_ms = 0.0
        """Time of the steady clock at which `part` was taken from the backlog."""
        self.sent_to: ShardMember | None = None
        self.resend_at_ms = 0.0
        self.resend_ms = RESEND_MS


@dataclass(slots=True)
class _Setback:
    """Last failure of a move, and what the target had at that time."""

    move: Move
    reason: str
    """Why no keys are copied; empty once they are copied again."""
    target_level: int
    room: int | None
    wait_ms: float
    retry_at_ms: float
    is_frozen: bool
    """Whether the slots were frozen, which they then stay until `move` ends."""


class Export:
    """Export of this node. `on_freezing` is called when `freezing` has changed."""

    def __init__(self, own: OwnLog, directory: Directory, on_freezing: Callable[[], None]) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._on_freezing = on_freezing
        self._transfer: _SlotTransfer | None = None
        self._setback: _Setback | None = None
        self._attempts = count()
        self.freezing: Move | None = None
        """Move whose freeze is in flight. Its requests wait already, so the fence need not refuse them."""
        directory.on(PartAck, self._on_receipt)
        directory.export_progress.provide(self.progress)
        own.group.events.state_suspect.subscribe(self._abandon)
        own.group.events.state_replaced.subscribe(self._abandon)

    def progress(self) -> MoveProgress | None:
        """Return the progress of the running export."""
        if (transfer := self._transfer) is None:
            return None
        copied = (
            transfer.keys if transfer.backlog.has_copied_all else min(transfer.backlog.copied, transfer.keys)
        )
        setback = "" if self._setback is None else self._setback.reason
        obstacle = transfer.obstacle or setback or self._obstacle(transfer)
        is_frozen = self._own.sharding.is_frozen
        return MoveProgress(transfer.move.id, copied, transfer.keys, is_frozen, obstacle, self._needs_restart)

    @property
    def _needs_restart(self) -> bool:
        return self._setback is not None and self._setback.is_frozen

    def poll(self) -> None:
        """Begin, continue or end the export."""
        own = self._own
        transfer = self._transfer
        sharding = own.sharding
        move = own.sharding.move
        if move is None or move.source != sharding.name or not own.leads:
            move = None
        if transfer is not None and (transfer.move, transfer.attempt[0]) != (
            move,
            self._group.driver.core.term,
        ):
            self._abandon()
            transfer = None
        if self.freezing is not None and (transfer is None or Freeze not in own.in_flight):
            self.freezing = None
            self._on_freezing()
        if self._setback is not None and self._setback.move != move:
            self._setback = _after_restart(self._setback, move)
        if move is not None:
            transfer = transfer or self._begin(move)
            try:
                self._continue(transfer)
            except Exception as error:
                self._on_exception(transfer, error)

    def _begin(self, move: Move) -> _SlotTransfer:
        group = self._group
        db = self._group.keyspace.database(0)
        keys = sum(len(db.values[slot]) for slot in slots_in(move.slots))
        attempt = group.driver.core.term, next(self._attempts)
        self._transfer = _SlotTransfer(
            move, attempt, parts.Backlog(db, move.slots), keys, self._frozen_at_ms()
        )
        group.events.batch_applied.subscribe(self._on_applied)  # all further entries are its own batches
        log.info("move %d: copying %d keys to %s", move.id, keys, move.target)
        return self._transfer

    def _frozen_at_ms(self) -> int:
        return self._group.keyspace.stamp_ms if self._own.sharding.is_frozen else 0

    def _abandon(self) -> None:
        self._group.events.batch_applied.unsubscribe(self._on_applied)
        self._transfer = None

    def _on_exception(self, transfer: _SlotTransfer, error: Exception) -> None:
        """End an attempt after an exception, because its backlog may have lost keys."""
        if isinstance(error, Fault):
            raise error
        self._group.scheduler.report(self.poll, error)
        if isinstance(error, MemoryError):
            self._fail(transfer, "the source lacks the memory to copy a value")
        else:
            self._fail(transfer, f"the source has failed to copy a value: {error!r}")

    def _fail(self, transfer: _SlotTransfer, reason: str) -> None:
        """End an attempt, and hold the next one back."""
        self._abandon()
        wait_ms = RETRY_MS if self._setback is None else min(2 * self._setback.wait_ms, RETRY_MAX_MS)
        retry_at_ms = self._group.scheduler.steady_ms() + wait_ms
        level = transfer.target_level
        room = transfer.first_room
        is_frozen = self._own.sharding.is_frozen
        self._setback = _Setback(transfer.move, reason, level, room, wait_ms, retry_at_ms, is_frozen)
        log.warning("move %d waits, and will begin again: %s", transfer.move.id, reason)
        self._own.wake()

    def _is_held_back(self, transfer: _SlotTransfer) -> bool:
        """Return whether another try would probably fail as the last one did."""
        setback = self._setback
        now = self._group.scheduler.steady_ms()
        if setback is None or not setback.reason:
            return False
        # The estimate may be too high, so much more room is worth a try whatever the estimate says.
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
                setback.wait_ms = min(2 * setback.wait_ms, RETRY_MAX_MS)  # the estimate looks at every key
                setback.retry_at_ms = now + setback.wait_ms
                return True
        setback.reason = ""
        return False

    def _lack_of_room(self, move: Move, room: int | None) -> str:
        """Return an obstacle if the slots of a move probably need more than `room` bytes."""
        db = self._group.keyspace.database(0)
        needed = sum(slot_bytes(db, slot) for slot in slots_in(move.slots))
        if room is None or needed <= max(room, 0):
            return ""
        return (
            f"the target has no room: the slots need about {human(needed)}, and it can import "
            f"{human(max(room, 0))}. Give it more memory, or move fewer slots"
        )

    def _on_applied(self, batch: Batch, took_ns: int, has_failed: bool) -> None:
        if (transfer := self._transfer) is not None:
            try:
                commands = batch.items
                if batch.typed:
                    commands = [command for item in batch.items for command in commands_of(item)]
                transfer.backlog.note_writes(named_keys(commands))
            except Exception as error:
                self._on_exception(transfer, error)

    def _continue(self, transfer: _SlotTransfer) -> None:
        if transfer.is_complete or self._group.keyspace.migration is not None:
            return
        now = self._group.scheduler.steady_ms()
        leader = self._directory.leader(self._own.sharding.map.by_name[transfer.move.target])
        if not transfer.is_confirmed:
            is_refused = transfer.obstacle and now >= transfer.taken_at_ms + REFUSED_MAX_MS
            if is_refused and self._own.sharding.is_frozen and not self._needs_restart:
                self._fail(transfer, transfer.obstacle)
            elif leader != transfer.sent_to or now >= transfer.resend_at_ms:
                self._send(transfer, transfer.part, leader)
                if transfer.part.number:
                    transfer.resend_ms = min(2 * transfer.resend_ms, RESEND_MAX_MS)
        elif self._is_held_back(transfer):
            if now >= transfer.resend_at_ms:
                self._send(transfer, transfer.opening, leader)  # its receipt tells the target's room again
        elif self._own.sharding.is_frozen or not self._is_nearly_done(transfer):
            self._copy_next(transfer, leader)
        elif self._obstacle(transfer):
            transfer.backlog.copied_again = 0  # else the changes of a long wait would be left for the pause
            if now >= transfer.resend_at_ms:
                self._send(transfer, transfer.opening, leader)  # its receipt tells the target's time again
        elif not self.freezing:
            self._freeze(transfer)

    def _freeze(self, transfer: _SlotTransfer) -> None:
        """Log the freeze, unless the target may refuse what is left, and so make clients wait needlessly."""
        has_large = transfer.backlog.has_large_changes()
        if has_large and transfer.target_level < MOVES_IN_PIECES:
            self._fail(transfer, needs_level(MOVES_IN_PIECES, transfer.target_level))
            return
        # New copies replace old ones of unknown size. So the slots as a whole must fit into the first room.
        may_not_fit = has_large or transfer.backlog.changed_bytes() > max(transfer.room or 0, LEFT_BYTES)
        if may_not_fit and (reason := self._lack_of_room(transfer.move, transfer.first_room)):
            self._fail(transfer, reason)
            return
        self._own.submit(Freeze, Freeze(transfer.move.id), need=Need.NOTHING)
        if Freeze in self._own.in_flight:
            self.freezing = transfer.move
            self._on_freezing()

    def _is_nearly_done(self, transfer: _SlotTransfer) -> bool:
        backlog = transfer.backlog
        has_given_up = backlog.copied_again > max(backlog.copied, CATCH_UP_MIN)
        if not (backlog.has_copied_all and (len(backlog.changed) <= LEFT_KEYS or has_given_up)):
            return False
        may_retry = backlog.large_copied_again < backlog.large_copied + LARGE_RETRIES and not has_given_up
        # While the move waits, a large value would probably change again before the freeze.
        return not (may_retry and not self._obstacle(transfer) and backlog.has_large_changes())

    def _obstacle(self, transfer: _SlotTransfer) -> str:
        """Return why the slots must not be frozen now, or an empty string."""
        shards = self._own.sharding.map.shards
        if self._group.keyspace.migration is not None:
            return "the source follows a Redis server"
        for name in (shards[0].name, transfer.move.target):
            if name != transfer.move.source and self._directory.fresh(name) is None:
                return f"{name} has no leader, or cannot be reached"
        if abs(transfer.skew_ms) > SKEW_MAX_MS:
            return _clock_obstacle(transfer.skew_ms, self._group.time.ahead_ms, transfer.target_ahead_ms)
        return ""

    def _copy_next(self, transfer: _SlotTransfer, to: ShardMember | None) -> None:
        """Take the next part from the backlog, and send it."""
        backlog = transfer.backlog
        number = transfer.part.number + 1
        if number == 1:
            transfer.first_room = transfer.room
        records, piece, level = backlog.take()
        is_last = self._own.sharding.is_frozen and backlog.has_copied_all and not backlog.changed
        fields = transfer.move.id, transfer.attempt, number, records, self._frozen_at_ms(), is_last
        part = Part(*fields) if piece is None else PartWithPiece(*fields, piece)
        if level > transfer.target_level:  # a node of 0.3 would not check that itself
            self._fail(transfer, needs_level(level, transfer.target_level))
        elif size_of_part(part) > PART_MAX:
            self._fail(transfer, "the name of a key is too long to move")
        else:
            transfer.part = part
            transfer.taken_at_ms = self._group.scheduler.steady_ms()
            transfer.level = level
            transfer.is_confirmed = False
            self._send(transfer, part, to)

    def _send(self, transfer: _SlotTransfer, part: Part, to: ShardMember | None) -> None:
        transfer.sent_to, transfer.resend_at_ms = to, self._group.scheduler.steady_ms() + transfer.resend_ms
        if to is not None:
            self._directory.send([to], PartOffer(part, self._own.shared_digest(), transfer.level))

    def _on_receipt(self, envelope: Envelope, receipt: PartAck) -> None:
        transfer = self._transfer
        imported = receipt.imported
        if transfer is None or receipt.move != transfer.move.id:
            return
        if imported is not None and imported.attempt == attempt_after(transfer.attempt):
            reason = transfer.obstacle or "the target has discarded the copy, and its log says why"
            self._fail(transfer, reason)
            return
        transfer.target_level = max(transfer.target_level, receipt.level)
        transfer.room = receipt.room
        transfer.target_ahead_ms = receipt.ahead_ms
        transfer.obstacle, transfer.skew_ms = receipt.obstacle, receipt.time_ms - self._group.leader_time_ms()
        if imported is not None and imported.is_complete:
            transfer.is_complete = True
        elif (
            imported is not None
            and imported.attempt == transfer.attempt
            and imported.parts > transfer.part.number
        ):
            transfer.is_confirmed = True
            transfer.resend_ms = RESEND_MS
        self._own.wake()


def _after_restart(setback: _Setback, move: Move | None) -> _Setback | None:
    """Return the setback for a move that restarts the failed one, so that it does not freeze at once."""
    if move is None or (move.target, move.slots) != (setback.move.target, setback.move.slots):
        return None
    return replace(setback, move=move, is_frozen=False)


def _clock_obstacle(skew_ms: int, source_ahead_ms: float, target_ahead_ms: float) -> str:
    """Describe clocks that differ by `skew_ms`, and whether they will agree. The target's is ahead above 0.

    The other arguments are the times that the two clocks have yet to lose by running slowly.
    """
    text = f"the clocks of source and target differ by {abs(skew_ms) // 1000} s"
    ahead_ms = {"source": source_ahead_ms, "target": target_ahead_ms}
    later = "target" if skew_ms > 0 else "source"
    later_ms = ahead_ms.pop(later)
    (earlier_ms,) = ahead_ms.values()
    # The difference shrinks only once the earlier clock runs at its normal rate.
    needed_ms = abs(skew_ms) - SKEW_MAX_MS + earlier_ms
    if needed_ms > later_ms:
        return text
    wait_s = seconds_to_lose(needed_ms)
    return f"{text}: the {later}'s clock runs slowly, and the move continues in about {wait_s} s"
