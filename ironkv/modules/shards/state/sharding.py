"""The replicated state of one shard: its identity, its copy of the slot map, and its current slot move.

The slot map says which shard owns each hash slot. Only the *first shard*, with which the cluster began,
changes the map, and the other shards record the copies that they receive in their own logs. A *move* copies
the keys of some slots from a source shard to a target shard, and is complete when the map names the target as
the owner.

From the point of view of one shard, each slot is in one of five states:

    served      This shard owns the slot, and runs commands for it.
    frozen      This shard has stopped serving the slot to hand it over. The target may already own it.
    importing   The slot's keys are arriving from another shard. Commands cannot see them.
    imported    All keys have arrived. A map that is not here yet may already name this shard as the owner.
    foreign     Another shard owns the slot. Any leftover keys are deleted in the background (the *sweep*).

Frozen and imported slots are *undecided*, and requests for them wait until a newer map arrives. No timeout
may end these two states: the shard would have to guess what the first shard has decided, and a wrong guess
would give the slot two owners.

Each time a shard is restored from a backup, its log starts a new *history* (`ShardHistory`). A shard's
*token* is its random identity, which stays the same across restores.
"""

from functools import cached_property
from typing import Final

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

type Attempt = tuple[int, int]
"""One try to copy the slots of a move: (term of the source's leader, number). A higher one is newer."""


class ImportState(Struct, frozen=True, array_like=True):
    """The progress of the running move, in the state of its target."""

    attempt: Attempt
    parts: int = 0
    """Number of parts applied in this attempt. While it is 0, any keys in the slots count as left over."""
    is_complete: bool = False


class ShardHistory(Struct, frozen=True, array_like=True):
    """Record of one restore of a shard, which lets all nodes tell the restored shard from its old nodes.

    A shard that was never restored has no such record. See "When the log of a shard goes back" in DESIGN.md.
    """

    token: bytes
    """Token of the shard."""
    id: int
    """Random number.

    It is also the Raft cluster id of the new nodes, and names their folder in an archive.
    """
    place: int
    """Number that orders the restores of a shard: the version of the slot map that registered this one.

    Only the first shard assigns versions. So two restores get different numbers even if they use the same
    backup.
    """
    began_ms: int
    """Time at which that version was made, by the clock of the first shard."""

    @property
    def name(self) -> str:
        """`id` as operators see it."""
        return f"{self.id:016x}"


class Sharding(Struct, frozen=True, array_like=True, dict=True):
    """A shard's identity, its copy of the slot map, and its progress in the running slot move.

    The object is immutable, and every change creates a new one. So derived values, such as the lookup table
    of served slots, can be cached.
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
        """Lookup table with one byte for each hash slot: 1 if the slot is served or frozen, else 0.

        Commands such as SCAN and DBSIZE see only the keys in these slots.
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
        """Return the error for a write to a slot that this shard does not serve: MOVED or TRYAGAIN.

        The error is TRYAGAIN while the slot is being handed over, or if the owner's nodes are unknown. Every
        replica must produce the same error, but the replicated state does not say who leads the other shards.
        So MOVED names the first node in the owner's member list, which redirects the client again if it is
        not the leader.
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
        """Return this state with `histories`, the records of shard restores, merged in.

        Only the newest record of each shard is kept. A record about this node's own shard is ignored. A newer
        record about this shard means that a restored copy has replaced it, and that this node is one of the
        old nodes. If the old nodes stored that record, they would be indistinguishable from the restored
        ones.
        """
        newest = {each.token: each for each in self.histories}
        for each in histories:
            known = newest.get(each.token)
            if each.token != self.token and (known is None or each.place > known.place):
                newest[each.token] = each
        return replace(self, histories=tuple(sorted(newest.values(), key=lambda each: each.place)))

    def has_had(self, version: int, digest: bytes) -> bool | None:
        """Return whether the first shard has ever had the slot map with this version and digest.

        Call this only on the first shard, to check the map that another shard reports. False means that the
        other shard has a map that is unknown here: either this node is lagging, or the first shard's disks
        were rolled back to an older state. None means that the version is too old to check, because
        `past_maps` no longer has its digest.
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
        """Return, as a bit set, the slots that `newer` would move to or from this shard without a handover.

        A shard may lose a slot only after freezing it, and may gain a slot only after importing all its keys.
        Both are committed before a move completes, and a shard starts its next move only after it has seen
        that result. So the set is normally empty.

        If it is not empty, the disks of some shard were rolled back to an older state. Accepting the map
        would then delete keys that were never copied, or serve a slot without its keys.
        """
        changed = self.owned_bits ^ self.with_map(newer).owned_bits
        if self.is_undecided:
            changed &= ~self._moving_bits
        return changed

    def with_map(self, newer: ShardMap) -> Sharding:
        """Return this state with a newer slot map. An older map, or one of another cluster, changes nothing.

        If this shard's running move is no longer in the new map, the move's frozen or imported state is
        cleared. It does not matter whether the move was completed or cancelled, because the new map says who
        owns the slots. So a shard can safely skip versions of the map.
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
