"""Importer: the leader of a move's target logs the parts. Every leader deletes leftover keys.

Arriving keys take memory, but no client can use, delete or evict them. So an import stops well below
`limits.maxmemory`. If it stays there, the target discards it, and the source begins again when there is room.
"""

from __future__ import annotations

import logging
from typing import Final

from ironkv.errors import Fault
from ironkv.features.memory.memory import human
from ironkv.features.shards.directory import Directory
from ironkv.features.shards.messages import Envelope, PartAck, PartOffer, needs_level
from ironkv.features.shards.own_log import OwnLog
from ironkv.replication.group import ITEM_MAX
from ironkv.server.admission import Admission, Need
from ironkv.state.commands.costs.model import Cost
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.machine.shards import pieces
from ironkv.state.machine.shards.effects import (
    Part,
    PartWithPiece,
    Sweep,
    attempt_after,
    has_keys,
    leftover_slots,
    size_of_part,
)
from ironkv.state.tables.shard_map import Move, ShardMember
from ironkv.state.tables.sharding import Attempt, ImportState

log = logging.getLogger(__name__)

SWEEP_KEYS: Final = 500
SWEEP_ELEMENTS: Final = 500_000
"""Keys, and elements of their values, at which an entry that deletes leftover keys is closed."""
DISCARD_MS: Final = 6_000.0
"""Time without a part after which a target that lacks room discards what has arrived.

It is longer than `export.RESEND_MAX_MS`, so that a new leader has had an offer by then.
"""
GROWTH: Final = 8
"""Bytes in memory for each byte of a part, if it has many short elements."""
BYTE_NS: Final = 100
"""Work of storing one byte of such a part."""
COPIES: Final = 4
"""Copies of a part that exist while it is logged and applied."""


class Importer:
    """Imports and sweeps of this node."""

    def __init__(self, own: OwnLog, directory: Directory, admission: Admission) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._admission = admission
        self._source: ShardMember | None = None
        """Node that has sent the last offer."""
        self._confirmed: tuple[Move, ImportState | None] | None = None
        """Move and its progress when this leader last saw that change."""
        self._swept: tuple[int, Attempt | None] | None = None
        """Version of the map and attempt when no key was left over. Only their changes leave keys over."""
        self._early: tuple[Envelope, PartOffer] | None = None
        """First offer of a move that the source has learned of before this shard."""
        self._room: int | None = None
        """Bytes that could still be imported at the last offer."""
        self._lacks_room = False
        """Whether the last offer was refused for lack of room."""
        self._source_begins_again = True
        """Whether the source notices that its copy was discarded. Nodes of 0.3 would wait for ever."""
        self._discard_at_ms = 0.0
        """Time of the steady clock from which an import without progress may be discarded."""
        directory.on(PartOffer, self._on_offer)

    def _on_offer(self, envelope: Envelope, offer: PartOffer) -> None:
        own = self._own
        part = offer.part
        move = own.sharding.move
        imported = own.sharding.imported
        if not own.leads or move is None or (move.id, move.target) != (part.move, own.sharding.name):
            self._early = (envelope, offer) if part.number == 0 else self._early
            return
        self._source = envelope.node
        self._source_begins_again = offer.level > 0
        self._lacks_room = False
        is_old = imported is not None and (
            imported.is_complete or (part.attempt, part.number) < (imported.attempt, imported.parts)
        )
        try:
            self._room = self._room_for(part)
            obstacle = self._obstacle(offer)
            if not (is_old or obstacle):
                obstacle = self._submit(part, self._room)
        except Fault:
            raise
        except Exception as error:  # the source offers the part again
            self._group.scheduler.report(self._on_offer, error)
            obstacle = f"the target has failed to log a part: {error!r}"
        if is_old or obstacle:
            self._send_receipt(obstacle)

    def _room_for(self, part: Part) -> int:
        """Return the bytes that may still be imported. A snapshot may hold an older copy of the fragments."""
        keyspace = self._group.keyspace
        transient = 0 if keyspace.before_write is None else _waiting_bytes(part, keyspace.database(0))
        return self._admission.memory.current.room_for_import(
            is_frozen=part.frozen_at_ms > 0, transient=transient
        )

    def _obstacle(self, offer: PartOffer) -> str:
        """Return why a part is not logged now, whatever its size, or an empty string."""
        keyspace = self._group.keyspace
        if keyspace.migration is not None:
            return "the target follows a Redis server"
        if offer.level > keyspace.feature_level:
            return needs_level(offer.level, keyspace.feature_level)
        is_waited_for = offer.part.frozen_at_ms > 0
        if offer.part.number == 0 and not is_waited_for and offer.shared != self._own.shared_digest():
            return "source and target do not have the same users and functions yet"
        return ""

    def _submit(self, part: Part, room: int) -> str:
        """Log a part if it fits into `room` bytes. Return why it does not, or an empty string."""
        cost = _cost_of(part, self._group.keyspace.database(0))
        # The opening frees the memory of an earlier attempt, and an empty last part only ends the pause.
        if part.number == 0 or (part.frozen_at_ms and not cost.memory):
            need = Need.NOTHING
        elif cost.memory > room:
            self._lacks_room = True
            return (
                f"the target has no room: it can import {human(max(room, 0))} more, and keeps the rest of "
                "its memory for its clients"
            )
        else:
            need = Need.MACHINE if part.frozen_at_ms else Need.ROOM
        name = part.move, part.attempt, part.number
        refusal = self._own.submit(name, part, cost, need=need, size_max=ITEM_MAX)
        self._lacks_room = refusal is not None
        return "" if refusal is None else f"the target has no room: {refusal}"

    def _send_receipt(self, obstacle: str = "") -> None:
        group = self._group
        sharding = self._own.sharding
        if self._source is not None and sharding.move is not None:
            time_ms = group.leader_time_ms()
            level = group.keyspace.feature_level
            ahead_ms = int(group.time.ahead_ms)
            receipt = PartAck(
                sharding.move.id, sharding.imported, time_ms, obstacle, level, self._room, ahead_ms
            )
            self._directory.send([self._source], receipt)

    def poll(self) -> None:
        """Confirm applied parts, and delete keys that are left over."""
        own = self._own
        sharding = self._own.sharding
        if not own.leads:
            self._source = self._early = self._confirmed = None
            return
        if (
            self._early is not None
            and sharding.move is not None
            and sharding.move.id == self._early[1].part.move
        ):
            early = self._early
            self._early = None
            self._on_offer(*early)
        if sharding.move is not None and sharding.imported is not None:
            if (sharding.move, sharding.imported) != self._confirmed:
                self._confirmed = sharding.move, sharding.imported
                self._discard_at_ms = self._group.scheduler.steady_ms() + DISCARD_MS
                self._send_receipt()
            elif self._group.scheduler.steady_ms() >= self._discard_at_ms:
                self._discard_at_ms = self._group.scheduler.steady_ms() + DISCARD_MS
                self._discard_if_full(sharding.move, sharding.imported)
        now = sharding.map.version, None if sharding.imported is None else sharding.imported.attempt
        if self._swept != now and Sweep not in own.in_flight:
            if count := self._keys_to_sweep():
                own.submit(Sweep, Sweep(count), need=Need.NOTHING)
            else:
                self._swept = now

    def _discard_if_full(self, move: Move, imported: ImportState) -> None:
        """End an attempt that does not advance, if its keys take memory that this shard's clients need."""
        if imported.is_complete or not imported.parts or not self._source_begins_again:
            return
        if self._group.keyspace.before_write is not None:
            return  # the snapshot would keep these keys in memory, and its end may make room
        is_full = self._lacks_room or self._admission.memory.current.room_for_import(is_frozen=False) <= 0
        if is_full and has_keys(self._group.keyspace, move.slots):
            log.warning("move %d: discarding the keys that have arrived, for lack of room", move.id)
            # The opening of a later attempt leaves these keys over, and the sweep deletes them.
            opening = Part(move.id, attempt_after(imported.attempt), 0, [])
            self._own.submit((opening.move, opening.attempt, opening.number), opening, need=Need.NOTHING)

    def _keys_to_sweep(self) -> int:
        """Return how many leftover keys the next entry deletes. Freeing takes time for each element."""
        keys = elements = 0
        for db, slot in leftover_slots(self._group.keyspace, self._own.sharding):
            for value in reversed(db.values[slot].values()):
                keys += 1
                elements += 0 if isinstance(value, bytes) else len(value)
                if keys >= SWEEP_KEYS or elements >= SWEEP_ELEMENTS:
                    return keys
        return keys


def _cost_of(part: Part, db: Database) -> Cost:
    """Return an upper bound of what storing a part costs."""
    size = size_of_part(part)
    return Cost(BYTE_NS * size, GROWTH * size, COPIES * size + _waiting_bytes(part, db))


def _waiting_bytes(part: Part, db: Database) -> int:
    """Return the bytes of the fragments that a part continues. They are copied if a snapshot holds them."""
    if isinstance(part, PartWithPiece) and part.piece is not None:
        return len(pieces.waiting_fragments(db, part.piece.key))
    return 0
