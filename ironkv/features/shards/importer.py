"""Importer: the leader of a move's target logs the parts. Every leader deletes leftover keys."""

from __future__ import annotations

from typing import Final

from ironkv.features.shards.directory import Directory
from ironkv.features.shards.messages import Envelope, Offer, Receipt
from ironkv.features.shards.own_log import OwnLog
from ironkv.keyspace.shard_map import Member, Move
from ironkv.keyspace.sharding import Attempt, Import
from ironkv.replication.group import ITEM_MAX
from ironkv.server.admission import Admission, Need
from ironkv.shards.effects import Sweep, leftover_slots

SWEEP_KEYS: Final = 500
"""Maximum keys that one entry deletes."""


class Importer:
    """Imports and sweeps of this node."""

    def __init__(self, own: OwnLog, directory: Directory, admission: Admission) -> None:
        self._own, self._group, self._directory = own, own.group, directory
        self._admission = admission
        self._source: Member | None = None
        """Node that has sent the last offer."""
        self._confirmed: tuple[Move, Import | None] | None = None
        """Move and its progress in the last receipt."""
        self._swept: tuple[int, Attempt | None] | None = None
        """Version of the map and attempt when no key was left over. Only their changes leave keys over."""
        self._early: tuple[Envelope, Offer] | None = None
        """First offer of a move that the source has learned of before this shard."""
        directory.on(Offer, self._on_offer)

    def _on_offer(self, envelope: Envelope, offer: Offer) -> None:
        own, part = self._own, offer.part
        move, imported = own.sharding.move, own.sharding.imported
        if not own.leads or move is None or (move.id, move.target) != (part.move, own.sharding.name):
            self._early = (envelope, offer) if part.number == 0 else self._early
            return
        self._source, obstacle = envelope.node, self._obstacle(offer)
        is_old = imported is not None and (
            imported.is_complete or (part.attempt, part.number) < (imported.attempt, imported.parts)
        )
        if is_old or obstacle:
            self._send_receipt(obstacle)
            return
        need = Need.NOTHING if part.frozen_at_ms or part.number == 0 else Need.ROOM
        if no_room := own.submit((part.move, part.attempt, part.number), part, need=need, size_max=ITEM_MAX):
            self._send_receipt(f"the target has no room: {no_room}")

    def _obstacle(self, offer: Offer) -> str:
        """Return why a part is not logged now, or an empty string."""
        if self._group.keyspace.migration is not None:
            return "the target follows a Redis server"
        if offer.part.frozen_at_ms:  # clients wait for it
            return ""
        if offer.part.number == 0:  # it needs no room, and frees that of an earlier attempt
            is_equal = offer.shared == self._own.shared_digest()
            return "" if is_equal else "source and target do not have the same users and functions yet"
        no_room = self._admission.confirmed_no_room()
        return "" if no_room is None else f"the target has no room: {no_room}"

    def _send_receipt(self, obstacle: str = "") -> None:
        sharding = self._own.sharding
        if self._source is not None and sharding.move is not None:
            self._confirmed = sharding.move, sharding.imported
            receipt = Receipt(sharding.move.id, sharding.imported, self._group.leader_time_ms(), obstacle)
            self._directory.send([self._source], receipt)

    def poll(self) -> None:
        """Confirm applied parts, and delete keys that are left over."""
        own, sharding = self._own, self._own.sharding
        if not own.leads:
            self._source = self._early = None
            return
        if (
            self._early is not None
            and sharding.move is not None
            and sharding.move.id == self._early[1].part.move
        ):
            early, self._early = self._early, None
            self._on_offer(*early)
        if sharding.imported is not None and (sharding.move, sharding.imported) != self._confirmed:
            self._send_receipt()
        now = sharding.map.version, None if sharding.imported is None else sharding.imported.attempt
        if self._swept != now and Sweep not in own.in_flight:
            if next(leftover_slots(self._group.keyspace.database(0), sharding), None) is not None:
                own.submit(Sweep, Sweep(SWEEP_KEYS), need=Need.NOTHING)
            else:
                self._swept = now
