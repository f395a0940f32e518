"""Export: the leader of a move's source copies the slots to the target, and freezes them near the end.

Only this leader knows how far it has come. The next one begins a new attempt, which the target prefers.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from itertools import count
from typing import Final

from ironkv.commands.named_keys import named_keys
from ironkv.features.shards.directory import Directory
from ironkv.features.shards.messages import Envelope, Offer, Progress, Receipt
from ironkv.features.shards.own_log import OwnLog
from ironkv.keyspace.shard_map import Member, Move, slots_in
from ironkv.keyspace.sharding import Attempt
from ironkv.replication.batch import Batch
from ironkv.replication.items import commands_of
from ironkv.server.admission import Need
from ironkv.shards import parts
from ironkv.shards.effects import Freeze, Part

log = logging.getLogger(__name__)

RESEND_MS: Final = 100.0
RESEND_MAX_MS: Final = 5_000.0
"""Time without a receipt after which a part is sent again. It doubles, because a large part takes long."""
LEFT_KEYS: Final = 400
"""Number of changed keys that may be left when the slots are frozen."""
CATCH_UP_MIN: Final = 20_000
"""Changed keys that are copied in any case. After so many, or as many as the slots have, they are frozen.

So a move ends even if clients write faster than it copies.
"""
SKEW_MAX_MS: Final = 2_000
"""Maximum difference between the clocks of source and target. Keys would expire early by that much."""
VALUE_MAX: Final = 1 << 30
"""Maximum bytes of a part, which must fit into one entry and one frame."""


class _Transfer:
    """One attempt to copy the slots of a move."""

    def __init__(
        self, move: Move, attempt: Attempt, backlog: parts.Backlog, keys: int, frozen_at_ms: int
    ) -> None:
        self.move, self.attempt, self.backlog, self.keys = move, attempt, backlog, keys
        self.opening = Part(move.id, attempt, 0, [], frozen_at_ms)
        self.part = self.opening
        """Newest part. The next one is taken once the target has applied it."""
        self.is_confirmed = self.is_complete = False
        self.skew_ms = 0
        """Time by which the target's clock was ahead at its last receipt."""
        self.obstacle = ""
        self.sent_to: Member | None = None
        self.resend_at_ms, self.resend_ms = 0.0, RESEND_MS


class Export:
    """Export of this node. `on_freezing` is called when `freezing` has changed."""

    def __init__(self, own: OwnLog, directory: Directory, on_freezing: Callable[[], None]) -> None:
        self._own, self._group, self._directory = own, own.group, directory
        self._on_freezing = on_freezing
        self._transfer: _Transfer | None = None
        self._attempts = count()
        self.freezing: Move | None = None
        """Move whose freeze is in flight. Its requests wait already, so the fence need not refuse them."""
        directory.on(Receipt, self._on_receipt)
        directory.export_progress = self.progress
        own.group.events.state_suspect.subscribe(self._abandon)
        own.group.events.state_replaced.subscribe(self._abandon)

    def progress(self) -> Progress | None:
        """Return the progress of the running export."""
        if (transfer := self._transfer) is None:
            return None
        copied = (
            transfer.keys if transfer.backlog.has_copied_all else min(transfer.backlog.copied, transfer.keys)
        )
        obstacle = transfer.obstacle or self._obstacle(transfer)
        return Progress(transfer.move.id, copied, transfer.keys, self._own.sharding.is_frozen, obstacle)

    def poll(self) -> None:
        """Begin, continue or end the export."""
        own, transfer = self._own, self._transfer
        sharding, move = own.sharding, own.sharding.move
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
        if move is not None:
            self._continue(transfer or self._begin(move))

    def _begin(self, move: Move) -> _Transfer:
        group, db = self._group, self._group.keyspace.database(0)
        keys = sum(len(db.values[slot]) for slot in slots_in(move.slots))
        attempt = group.driver.core.term, next(self._attempts)
        self._transfer = _Transfer(move, attempt, parts.Backlog(db, move.slots), keys, self._frozen_at_ms())
        group.events.batch_applied.subscribe(self._on_applied)  # all further entries are its own batches
        log.info("move %d: copying %d keys to %s", move.id, keys, move.target)
        return self._transfer

    def _frozen_at_ms(self) -> int:
        return self._group.keyspace.stamp_ms if self._own.sharding.is_frozen else 0

    def _abandon(self) -> None:
        self._group.events.batch_applied.unsubscribe(self._on_applied)
        self._transfer = None

    def _on_applied(self, batch: Batch, took_ns: int, has_failed: bool) -> None:
        if self._transfer is not None:
            commands = (
                batch.items if not batch.typed else [c for item in batch.items for c in commands_of(item)]
            )
            self._transfer.backlog.note_writes(named_keys(commands))

    def _continue(self, transfer: _Transfer) -> None:
        if transfer.is_complete or self._group.keyspace.migration is not None:
            return
        now = self._group.scheduler.steady_ms()
        leader = self._directory.leader(self._own.sharding.map.by_name[transfer.move.target])
        if not transfer.is_confirmed:
            if leader != transfer.sent_to or now >= transfer.resend_at_ms:
                self._send(transfer, transfer.part, leader)
                if transfer.part.number:
                    transfer.resend_ms = min(2 * transfer.resend_ms, RESEND_MAX_MS)
        elif self._own.sharding.is_frozen or not self._is_nearly_done(transfer):
            transfer.part, transfer.is_confirmed = self._next_part(transfer), False
            self._send(transfer, transfer.part, leader)
        elif self._obstacle(transfer):
            transfer.backlog.copied_again = 0  # else the changes of a long wait would be left for the pause
            if now >= transfer.resend_at_ms:
                self._send(transfer, transfer.opening, leader)  # its receipt tells the target's time again
        elif not self.freezing:
            self._own.submit(Freeze, Freeze(transfer.move.id), need=Need.NOTHING)
            if Freeze in self._own.in_flight:
                self.freezing = transfer.move
                self._on_freezing()

    def _is_nearly_done(self, transfer: _Transfer) -> bool:
        backlog = transfer.backlog
        has_given_up = backlog.copied_again > max(backlog.copied, CATCH_UP_MIN)
        return backlog.has_copied_all and (len(backlog.changed) <= LEFT_KEYS or has_given_up)

    def _obstacle(self, transfer: _Transfer) -> str:
        """Return why the slots must not be frozen now, or an empty string."""
        shards = self._own.sharding.map.shards
        if self._group.keyspace.migration is not None:
            return "the source follows a Redis server"
        for name in (shards[0].name, transfer.move.target):
            if name != transfer.move.source and self._directory.fresh(name) is None:
                return f"{name} has no leader, or cannot be reached"
        if abs(transfer.skew_ms) > SKEW_MAX_MS:
            return f"the clocks of source and target differ by {abs(transfer.skew_ms) // 1000} s"
        return ""

    def _next_part(self, transfer: _Transfer) -> Part:
        backlog, number = transfer.backlog, transfer.part.number + 1
        records = backlog.take()
        is_last = self._own.sharding.is_frozen and backlog.has_copied_all and not backlog.changed
        return Part(transfer.move.id, transfer.attempt, number, records, self._frozen_at_ms(), is_last)

    def _send(self, transfer: _Transfer, part: Part, to: Member | None) -> None:
        transfer.sent_to, transfer.resend_at_ms = to, self._group.scheduler.steady_ms() + transfer.resend_ms
        if parts.size_of(part.records) > VALUE_MAX:
            transfer.obstacle = f"slot {part.records[-1].slot} has a value that is too large to move"
        elif to is not None:
            self._directory.send([to], Offer(part, self._own.shared_digest()))

    def _on_receipt(self, envelope: Envelope, receipt: Receipt) -> None:
        transfer, imported = self._transfer, receipt.imported
        if transfer is None or receipt.move != transfer.move.id:
            return
        transfer.obstacle, transfer.skew_ms = receipt.obstacle, receipt.time_ms - self._group.leader_time_ms()
        if imported is not None and imported.is_complete:
            transfer.is_complete = True
        elif (
            imported is not None
            and imported.attempt == transfer.attempt
            and imported.parts > transfer.part.number
        ):
            transfer.is_confirmed, transfer.resend_ms = True, RESEND_MS
        self._own.wake()
