"""Sharding: the replicated state that makes a cluster a shard. It follows from the shard's own log alone.

From the point of view of one shard, each slot is in one of five states:

    served      The shard owns the slot, and runs commands for it.
    frozen      The shard is giving the slot away. The target may already have become the owner.
    importing   The slot's keys are arriving from another shard. No command sees them.
    imported    All keys have arrived. This shard may already have become the owner.
    foreign     Another shard owns the slot. Any keys in it are left over, and are deleted step by step.

Frozen and imported slots are *undecided*, and requests for them wait. Only a newer map from the first shard
lifts these two states. A timeout must never do so: the shard cannot know how the first shard has decided, and
a wrong guess would give the slot two owners.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import astuple, replace

from ironkv.errors import SLOT_IS_MOVING, NotAvailable
from ironkv.message_pack import pack_fast, unpacker_of
from ironkv.modules.shards.state.shard_map import MAP_DIGEST_BYTES, Move, Shard, ShardMap
from ironkv.state.slot_ranges import Ranges, bits_of, ranges_of, table_of
from ironkv.state.slots import SLOTS
from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.views import SlotOwnership

PAST_MAPS: Final = 8_192
"""Number of earlier maps whose digests the first shard keeps. Changing it needs a new feature level."""

Attempt: TypeAlias = tuple[int, int]
"""One try to copy the slots of a move: (term of the source's leader, number). A higher one is newer."""


class ImportState(Struct, frozen=True, array_like=True):
    """The progress of the running move, in the state of its target."""

    attempt: Attempt
    parts: int = 0
    """Number of parts applied in this attempt. While it is 0, any keys in the slots count as left over."""
    is_complete: bool = False


class ShardHistory(Struct, frozen=True, array_like=True):
    """The record that a shard's log has begun anew, with a restore or a rejoin.

    A shard's original log has no such record. See DESIGN.md.
    """

    token: bytes
    """Token of the shard."""
    id: int
    """Random number.

    It is also the Raft cluster id of the new nodes, and names their folder in an archive.
    """
    place: int
    """Position among the histories of the shard: the version of the map with which this one began.

    Only the first shard gives out versions. So two histories have different places even if both were restored
    from the same backup.
    """
    began_ms: int
    """Time at which that version was made, by the clock of the first shard."""

    @property
    def name(self) -> str:
        """`id` as operators see it."""
        return f"{self.id:016x}"


class Sharding(Struct, frozen=True, array_like=True, dict=True):
    """A shard's identity, its copy of the map, and its part in the running move.

    The object is immutable, and every change creates a new one. So the tables of slots can be cached.
    """

    name: str
    token: bytes
    map: ShardMap
    """Newest map that this shard has recorded."""
    is_frozen: bool = False
    """Whether the slots of `move` are frozen. Only its source sets this."""
    imported: ImportState | None = None
    """Progress of `move` if this shard is its target, and a part has arrived."""
    shared_index: int = 0
    """Index in the first shard's log as of which this shard has the users, functions and encoding limits."""
    histories: tuple[ShardHistory, ...] = ()
    """Newest history of each shard that was restored, including this one."""
    past_maps: bytes = b""
    """Only at the first shard: the concatenated digests of the maps before `map`, oldest first."""

    def packed(self) -> bytes:
        """Return the encoding for snapshots.

        The last two fields are left out while both are empty.
        """
        if self.histories or self.past_maps:
            return pack_fast(self)
        return pack_fast(astuple(self)[:-2])

    @cached_property
    def own(self) -> Shard | None:
        """This shard in the map; None before it is added, and after it was removed."""
        shard = self.map.by_name.get(self.name)
        return shard if shard is not None and shard.token == self.token else None

    @property
    def is_first(self) -> bool:
        """Whether this is the first shard, whose log decides about the map."""
        return self.token == self.map.id

    @property
    def move(self) -> Move | None:
        """The running move whose source or target this shard is, if any."""
        return None if self.own is None else self.map.running.get(self.name)

    @property
    def is_undecided(self) -> bool:
        """Whether the slots of `move` are frozen or imported."""
        return self.is_frozen or (self.imported is not None and self.imported.is_complete)

    @cached_property
    def owned(self) -> bytes:
        """One byte for each slot: 1 if it is served or frozen.

        Commands that list or count keys see only these.
        """
        return table_of(self.owned_bits)

    @cached_property
    def served(self) -> bytes:
        """One byte for each slot: 1 if it is served."""
        if self.is_frozen:
            return table_of(self.owned_bits & ~self._moving_bits)
        return self.owned

    @cached_property
    def undecided(self) -> bytes:
        """One byte for each slot: 1 if it is frozen or imported."""
        return table_of(self._moving_bits if self.is_undecided else 0)

    @cached_property
    def foreign(self) -> Ranges:
        """The slots that are neither owned nor arriving. The sweep deletes any keys in them."""
        arriving = 0
        if self.imported is not None and self.imported.parts:
            arriving = self._moving_bits
        every_slot = (1 << SLOTS) - 1
        return ranges_of(every_slot & ~self.owned_bits & ~arriving)

    @property
    def owned_bits(self) -> int:
        """The slots that are served or frozen, as a bit set."""
        return 0 if self.own is None else bits_of(self.own.slots)

    @property
    def _moving_bits(self) -> int:
        return 0 if self.move is None else bits_of(self.move.slots)

    # -- the rest of `SlotOwnership`, which is all that the core knows of a shard

    @property
    def version(self) -> int:
        return self.map.version

    @property
    def is_moving(self) -> bool:
        return self.move is not None

    @property
    def history_id(self) -> int:
        history = self.history_of(self.token)
        return 0 if history is None else history.id

    def move_of(self, slot: int) -> int | None:
        return next((move.id for move in self.map.moves if bits_of(move.slots) >> slot & 1), None)

    def refusal(self, slot: int) -> NotAvailable:
        """Return MOVED or TRYAGAIN for a slot that this shard does not serve.

        Every replica must compute the same reply, and the replicated state does not know the leaders of other
        shards. So MOVED names the owner's first member, which redirects the client again if it does not lead.
        """
        members = self.map.owners[slot].members
        if self.undecided[slot] or not members:
            return SLOT_IS_MOVING
        return NotAvailable(f"MOVED {slot} {members[0].host}:{members[0].port}")

    # -- histories

    def history_of(self, token: bytes) -> ShardHistory | None:
        """Return the newest known history of a shard; None if it still has its original log."""
        return next((each for each in self.histories if each.token == token), None)

    @cached_property
    def place(self) -> int:
        """Place of this shard's own history; 0 for its original log."""
        history = self.history_of(self.token)
        return 0 if history is None else history.place

    @property
    def newest_place(self) -> int:
        """Highest place in `histories`, which tells how current they are."""
        return max((each.place for each in self.histories), default=0)

    def with_histories(self, histories: tuple[ShardHistory, ...]) -> Sharding:
        """Return the state with these histories merged in. For each shard, the higher place wins.

        This shard's own history is never replaced. Otherwise the log of a replaced shard could adopt the
        place of its successor, and pass for it.
        """
        newest = {each.token: each for each in self.histories}
        for each in histories:
            known = newest.get(each.token)
            if each.token != self.token and (known is None or each.place > known.place):
                newest[each.token] = each
        return replace(self, histories=tuple(sorted(newest.values(), key=lambda each: each.place)))

    def has_had(self, version: int, digest: bytes) -> bool | None:
        """At the first shard, return whether its log has ever had the map with this version and digest.

        False means that another shard knows a map which this state does not: this node lags, or its shard was
        set back. None means unknown, because the version is older than `past_maps`.
        """
        age = self.map.version - version
        if age < 0:
            return False
        digests = self.past_maps + self.map.digest
        start = len(digests) - (age + 1) * MAP_DIGEST_BYTES
        if start < 0:
            return None
        return digests[start : start + MAP_DIGEST_BYTES] == digest

    def with_past_map(self, past: ShardMap) -> Sharding:
        """Return the state with the digest of `past` appended to `past_maps`."""
        return replace(self, past_maps=(self.past_maps + past.digest)[-PAST_MAPS * MAP_DIGEST_BYTES :])

    def unexplained_slots(self, newer: ShardMap) -> int:
        """Return, as a bit set, the slots that `newer` takes without a freeze or gives without an import.

        Normally there are none. A move completes only after its freeze and its import were committed, and a
        shard begins its next move only after it has learned of that. So such a slot proves that a log was set
        back. Recording the map would then delete keys that were never copied, or serve a slot without its
        keys.
        """
        changed = self.owned_bits ^ self.with_map(newer).owned_bits
        if self.is_undecided:
            changed &= ~self._moving_bits
        return changed

    def with_map(self, newer: ShardMap) -> Sharding:
        """Return the state after recording a map. A map that is not newer changes nothing.

        A shard may skip versions, so it never sees whether its move was finished or cancelled. It need not:
        once the move is gone from the map, the freeze and import are over, and the map says who owns the
        slots.
        """
        if newer.id != self.map.id or newer.version <= self.map.version:
            return self
        if self.move in newer.moves:
            return replace(self, map=newer)
        return replace(self, map=newer, is_frozen=False, imported=None)


_unpack_sharding: Final = unpacker_of(Sharding)


class ShardingTable(Table[Sharding | None]):
    """The place of this shard in its cluster, or None in a cluster without shards, which serves all slots."""

    view = "slot_ownership"

    def as_view(self, contents: Sharding | None) -> SlotOwnership | None:
        return contents

    def empty(self) -> Sharding | None:
        return None

    def to_fields(self, contents: Sharding | None) -> TableFields:
        return {} if contents is None else {b"sharding": contents.packed()}

    def from_fields(self, fields: TableFields) -> Sharding | None:
        if b"sharding" not in fields:
            return None
        return _unpack_sharding(fields.pop(b"sharding"))


SHARDING: Final = ShardingTable(9, "sharding")
