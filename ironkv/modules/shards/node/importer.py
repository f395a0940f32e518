"""The target shard's side of a slot move: logging the keys that arrive. Also deletes leftover keys.

The source shard sends the keys in batches called *parts*. The target's leader logs each part, and
acknowledges it only after it has been applied. So the progress of an import is replicated, and a new leader
of the target continues where the old one stopped.

Imported keys use memory, but until the move is complete, they cannot be used, deleted or evicted. If they
filled the memory, the target's own clients could no longer write. So an import pauses well below
`limits.maxmemory`. If the pause lasts long, and the target's own clients need the memory, the target discards
the imported keys, and the source starts a new *attempt* when there is enough memory. A cache evicts its own
keys for an import, as for any write, so there only the keys of the running move count toward that limit.

Keys are left over at the source after a completed move, and at the target after a cancelled move or a failed
attempt. The leader of each shard deletes them in many small `Sweep` entries, so that no single entry stalls
the shard.
"""

import logging
from functools import partial
from typing import Final

from ironkv.errors import FatalError
from ironkv.features.memory.memory import human
from ironkv.modules.shards.machine import pieces
from ironkv.modules.shards.machine.effects import (
    Part,
    PartWithPiece,
    Sweep,
    attempt_after,
    has_keys,
    leftover_slots,
    size_of_part,
)
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.export import SKEW_MAX_MS
from ironkv.modules.shards.node.messages import Envelope, PartAck, PartOffer, needs_level
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.state.shard_map import Move, ShardMember
from ironkv.modules.shards.state.sharding import Attempt, ImportState, Sharding
from ironkv.replication.group import ITEM_MAX
from ironkv.server.admission import Admission, Need
from ironkv.state.commands.costs.model import Cost
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.slot_ranges import slots_in

log = logging.getLogger(__name__)

SWEEP_KEYS: Final = 500
"""Maximum number of keys that one `Sweep` deletes."""
SWEEP_ELEMENTS: Final = 500_000
"""Number of elements in their values after which a `Sweep` takes no further key."""
DISCARD_MS: Final = 6_000.0
"""Time without progress after which a target that is too full discards the keys that have arrived.

This is longer than `export.RESEND_MAX_MS`, so even a new leader has received an offer before it decides.
"""
GROWTH: Final = 8
"""Bytes of memory that one byte of a part may take once stored. The worst case is many short elements."""
BYTE_NS: Final = 100
"""Nanoseconds that storing one byte of a part may take, in the same worst case."""
COPIES: Final = 4
"""Copies of a part that exist while it is logged and applied."""


class Importer:
    """The target's side of slot moves, and the deletion of leftover keys. Only a leader acts."""

    def __init__(self, own: OwnLog, directory: Directory, admission: Admission) -> None:
        self._own = own
        self._group = own.group
        self._directory = directory
        self._admission = admission
        self._source: ShardMember | None = None
        """The node that sent the last offer. Acknowledgements go there."""
        self._confirmed: tuple[Move, ImportState | None] | None = None
        """The move and the progress that this leader last acknowledged."""
        self._swept: tuple[int, Attempt | None] | None = None
        """Map version and attempt at which no leftover key was found.

        Keys become left over only when one of the two changes, so the slots need not be searched until then.
        """
        self._early: tuple[Envelope, PartOffer] | None = None
        """An opening part that arrived before this shard learned of its move. Keeping it saves a resend."""
        self._room: int | None = None
        """Bytes that could still be imported at the last offer."""
        self._imported_max: int | None = None
        """Upper bound of the bytes that have arrived in the running move; None until they are counted."""
        self._lacks_room = False
        """Whether the last offer was refused for lack of memory or disk space."""
        self._discard_at_ms = 0.0
        """Monotonic time from which an import without progress may be discarded."""
        directory.on(PartOffer, self._on_offer)

    def _on_offer(self, envelope: Envelope, offer: PartOffer) -> None:
        """Handle a part from the source: log it, or reply immediately if it is a duplicate or is rejected.

        If the part is logged, no reply is sent here. `poll` acknowledges the part once it has been applied.
        """
        own = self._own
        part = offer.part
        move = own.sharding.move
        imported = own.sharding.imported
        if not own.leads or move is None or (move.id, move.target) != (part.move, own.sharding.name):
            if part.number == 0:
                self._early = (envelope, offer)
            return
        self._source = envelope.node
        self._lacks_room = False
        is_old = _is_old(part, imported)
        try:
            self._room = self._room_for(move, part)
            obstacle = self._obstacle(offer)
            if not (is_old or obstacle):
                obstacle = self._submit(part, self._room)
        except FatalError:
            raise
        except Exception as error:  # the source offers the part again
            self._group.scheduler.report(self._on_offer, error)
            obstacle = f"the target has failed to write the received keys to its log: {error!r}"
        if is_old or obstacle:
            self._send_ack(obstacle)

    def _room_for(self, move: Move, part: Part) -> int:
        """Return the number of bytes that this shard may still import, or at least enough for `part`."""
        room = partial(self._admission.memory.current.headroom_for_import, is_frozen=part.frozen_at_ms > 0)
        if part.number == 0:  # it frees the keys of any earlier attempt
            return room(0)
        needed = GROWTH * size_of_part(part)
        # Counting visits every imported key, so the upper bound is used for as long as the parts fit with it.
        if self._imported_max is None or (free := room(self._imported_max)) < needed:
            self._imported_max = self._imported_bytes(move)
            free = room(self._imported_max)
        self._imported_max += needed
        return free

    def _imported_bytes(self, move: Move) -> int:
        return sum(map(self._group.keyspace.database(0).bytes_of_slot, slots_in(move.slots)))

    def _obstacle(self, offer: PartOffer) -> str:
        """Return a reason other than memory why a part cannot be logged now, or an empty string."""
        keyspace = self._group.keyspace
        if keyspace.upstream is not None:
            return "the target shard is still migrating from a Redis server: finish the migration first"
        if offer.level > keyspace.feature_level:
            return needs_level(offer.level, keyspace.feature_level)
        # This shard would adopt the part's time. The source has compared the clocks only before the freeze.
        if offer.part.frozen_at_ms > self._group.leader_time_ms() + SKEW_MAX_MS:
            return "the clock of the source shard has jumped ahead of the target's during the move"
        # Do not begin while the shards have different users or functions: clients that follow their keys
        # would fail to log in, or to call a function. But if the slots are frozen, unfreezing them comes
        # first.
        is_frozen = offer.part.frozen_at_ms > 0
        if offer.part.number == 0 and not is_frozen and offer.shared != self._own.shared_digest():
            return "source and target do not have the same users and functions yet"
        return ""

    def _submit(self, part: Part, room: int) -> str:
        """Log a part if it fits into `room` bytes. Return why it does not, or an empty string."""
        cost = _cost_of(part, self._group.keyspace.database(0))
        # Two parts are logged even if the memory is full. The opening frees the keys of an earlier attempt,
        # and an empty part after the freeze only completes the handover for which clients wait.
        if part.number == 0 or (part.frozen_at_ms and not cost.memory):
            need = Need.NOTHING
        elif cost.memory > room:
            self._lacks_room = True
            return (
                f"the target is too full: it can import only {human(max(room, 0))} more, because the rest of "
                "its memory is reserved for the writes of clients"
            )
        else:
            need = Need.MACHINE if part.frozen_at_ms else Need.ROOM
        name = part.move, part.attempt, part.number
        refusal = self._own.submit(name, part, cost, need=need, size_max=ITEM_MAX)
        self._lacks_room = refusal is not None
        return "" if refusal is None else f"the target is too full: {refusal}"

    def _send_ack(self, obstacle: str = "") -> None:
        """Tell the source how far the import has come, and why the last offer was refused if it was."""
        group = self._group
        sharding = self._own.sharding
        if self._source is None or sharding.move is None:
            return
        ack = PartAck(
            move=sharding.move.id,
            imported=sharding.imported,
            time_ms=group.leader_time_ms(),
            obstacle=obstacle,
            level=group.keyspace.feature_level,
            room=self._room,
            ahead_ms=int(group.time.ahead_ms),
        )
        self._directory.send([self._source], ack)

    def poll(self) -> None:
        """Acknowledge applied parts, and delete leftover keys."""
        if not self._own.leads:
            self._source = None
            self._early = None
            self._confirmed = None
            self._imported_max = None
            return
        sharding = self._own.sharding
        if sharding.move is not None:
            self._retry_early_offer(sharding.move)
            if sharding.imported is not None:
                self._follow_progress(sharding.move, sharding.imported)
        self._sweep(sharding)

    def _retry_early_offer(self, move: Move) -> None:
        if self._early is None:
            return
        envelope, offer = self._early
        if offer.part.move == move.id:
            self._early = None
            self._on_offer(envelope, offer)

    def _follow_progress(self, move: Move, imported: ImportState) -> None:
        """Acknowledge the import if it has advanced. If it has long been stuck, consider discarding it."""
        now = self._group.scheduler.monotonic_ms()
        if (move, imported) != self._confirmed:
            self._confirmed = (move, imported)
            self._discard_at_ms = now + DISCARD_MS
            self._send_ack()
        elif now >= self._discard_at_ms:
            self._discard_at_ms = now + DISCARD_MS
            self._discard_if_full(move, imported)

    def _sweep(self, sharding: Sharding) -> None:
        """Log the next `Sweep` if keys are left over, and the previous one has been applied."""
        attempt = None if sharding.imported is None else sharding.imported.attempt
        situation = (sharding.map.version, attempt)
        if situation == self._swept or Sweep in self._own.in_flight:
            return
        if count := self._keys_to_sweep():
            self._own.submit(Sweep, Sweep(count), need=Need.NOTHING)
        else:
            self._swept = situation

    def _discard_if_full(self, move: Move, imported: ImportState) -> None:
        """Discard a stuck attempt if it takes memory that this shard's own clients need."""
        if imported.is_complete or not imported.parts:
            return
        if self._group.keyspace.captures:
            # A snapshot is running. It would keep the deleted keys in memory, so discarding gains nothing
            # now. Its end may also free enough memory for the import to continue.
            return
        room = self._admission.memory.current.headroom_for_import(self._imported_bytes(move), is_frozen=False)
        if (self._lacks_room or room <= 0) and has_keys(self._group.keyspace, move.slots):
            log.warning(
                "slot move %d: discarding the imported keys, because this shard is too full. The keys are "
                "still on the source shard: give this shard more memory, or run `ironkv shards cancel`",
                move.id,
            )
            # Discarding needs no step of its own. Opening a later attempt turns the keys of this one into
            # leftovers, which the sweep deletes.
            opening = Part(move.id, attempt_after(imported.attempt), 0, [])
            self._own.submit((opening.move, opening.attempt, opening.number), opening, need=Need.NOTHING)

    def _keys_to_sweep(self) -> int:
        """Return how many keys the next `Sweep` should delete.

        Fewer fit if their values are large.
        """
        keys = elements = 0
        for db, slot in leftover_slots(self._group.keyspace, self._own.sharding):
            for value in reversed(db.values[slot].values()):
                keys += 1
                if not isinstance(value, bytes):
                    elements += len(value)
                if keys >= SWEEP_KEYS or elements >= SWEEP_ELEMENTS:
                    return keys
        return keys


def _is_old(part: Part, imported: ImportState | None) -> bool:
    """Return whether the import is already past this part."""
    if imported is None:
        return False
    return imported.is_complete or (part.attempt, part.number) < (imported.attempt, imported.parts)


def _cost_of(part: Part, db: Database) -> Cost:
    """Return an upper bound of the time and the memory that storing a part takes."""
    size = size_of_part(part)
    return Cost(BYTE_NS * size, GROWTH * size, COPIES * size + _waiting_bytes(part, db))


def _waiting_bytes(part: Part, db: Database) -> int:
    """Return how many bytes have already arrived of the long string that `part` continues, or 0 for none.

    A string that is too long for one part arrives in fragments, which the target appends to each other. If a
    running snapshot refers to the string, appending copies it. So these bytes count as temporary memory that
    the part needs.
    """
    if isinstance(part, PartWithPiece) and part.piece is not None:
        return len(pieces.waiting_fragments(db, part.piece.key))
    return 0
