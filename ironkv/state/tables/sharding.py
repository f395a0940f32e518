"""Sharding: what the state of one shard holds beside its keys. It follows from the shard's own log alone.

A slot is in one of these states here:

    served      The shard owns it, and runs commands for it.
    frozen      The shard owns it as far as it knows, but the target of a move may have taken it over.
    importing   Its keys arrive from another shard, and no command sees them.
    imported    All keys have arrived. The first shard may have made this shard the owner.
    foreign     Keys in it are left over from a move, and are deleted in portions.

Requests for frozen and imported slots wait. Only a newer map ends these two states, never a timeout.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import astuple, replace

from ironkv.message_pack import pack_fast
from ironkv.state.slots import SLOTS
from ironkv.state.tables.shard_map import (
    MAP_DIGEST_BYTES,
    Move,
    Ranges,
    Shard,
    ShardMap,
    bits_of,
    ranges_of,
    table_of,
)

PAST_MAPS: Final = 8_192
"""Number of earlier maps whose digests the first shard keeps. Changing it needs a level."""

Attempt: TypeAlias = tuple[int, int]
"""One try to copy the slots of a move: (term of the source's leader, number within that term)."""

IMPORT_SHARE: Final = 0.75
"""Share of a target's memory for keys up to which it imports. The rest stays for its own clients."""


def import_limit(maxmemory: int, empty: int) -> int:
    """Return the bytes in use at which imports wait. A process without keys uses `empty` bytes."""
    return empty + int(IMPORT_SHARE * (maxmemory - empty))


class ImportState(Struct, frozen=True, array_like=True):
    """Progress of the running move at its target."""

    attempt: Attempt
    parts: int = 0
    """Number of applied parts. While it is 0, keys in these slots are left over."""
    is_complete: bool = False


class ShardHistory(Struct, frozen=True, array_like=True):
    """Log of a shard that has begun with a restore or a rejoin. A shard's original log has no such record."""

    token: bytes
    """Token of the shard."""
    id: int
    """Random number. It is also the cluster id of its nodes, and so names its folder in an archive."""
    place: int
    """Version of the map with which it has begun. Only the first shard gives out versions, so two histories
    have different places even if they begin with the same backup."""
    began_ms: int
    """Time of that version, by the clock of the first shard."""

    @property
    def name(self) -> str:
        """`id` as operators see it."""
        return f"{self.id:016x}"


class Sharding(Struct, frozen=True, array_like=True, dict=True):
    """Place of a shard in its cluster. Every change creates a new object."""

    name: str
    token: bytes
    map: ShardMap
    """Newest map that this shard has recorded."""
    is_frozen: bool = False
    """Whether the slots of `move` are frozen. Only its source sets this."""
    imported: ImportState | None = None
    """Progress of `move` if this shard is its target, and a part has arrived."""
    shared_index: int = 0
    """Index in the log of the first shard from which users, functions and encoding limits were copied."""
    histories: tuple[ShardHistory, ...] = ()
    """Newest history of each shard that was restored, including this one."""
    past_maps: bytes = b""
    """At the first shard: the digests of the versions before `map`, joined, oldest first."""

    def packed(self) -> bytes:
        """Return the form for snapshots. Without the last two fields, it is that of feature level 3."""
        return pack_fast(self if self.histories or self.past_maps else astuple(self)[:-2])

    @cached_property
    def own(self) -> Shard | None:
        """This shard in the map; None before it is added, and after it was removed."""
        shard = self.map.by_name.get(self.name)
        return shard if shard is not None and shard.token == self.token else None

    @property
    def is_first(self) -> bool:
        return self.token == self.map.id

    @property
    def move(self) -> Move | None:
        """Running move in which this shard takes part."""
        return None if self.own is None else self.map.running.get(self.name)

    @property
    def is_undecided(self) -> bool:
        """Whether the slots of `move` are frozen or imported."""
        return self.is_frozen or (self.imported is not None and self.imported.is_complete)

    @cached_property
    def owned(self) -> bytes:
        """By slot: 1 if it is served or frozen. Commands that list or count keys see only these."""
        return table_of(self.owned_bits)

    @cached_property
    def served(self) -> bytes:
        """By slot: 1 if it is served."""
        return table_of(self.owned_bits & ~self._moving_bits) if self.is_frozen else self.owned

    @cached_property
    def undecided(self) -> bytes:
        """By slot: 1 if it is frozen or imported."""
        return table_of(self._moving_bits if self.is_undecided else 0)

    @cached_property
    def foreign(self) -> Ranges:
        """Slots whose keys are left over."""
        arriving = self._moving_bits if self.imported is not None and self.imported.parts else 0
        return ranges_of((1 << SLOTS) - 1 & ~self.owned_bits & ~arriving)

    @property
    def owned_bits(self) -> int:
        """Slots that are served or frozen, as a set."""
        return 0 if self.own is None else bits_of(self.own.slots)

    @property
    def _moving_bits(self) -> int:
        return 0 if self.move is None else bits_of(self.move.slots)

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
        """Return the state with the later history of each other shard. A log never changes its own."""
        newest = {each.token: each for each in self.histories}
        for each in histories:
            known = newest.get(each.token)
            if each.token != self.token and (known is None or each.place > known.place):
                newest[each.token] = each
        return replace(self, histories=tuple(sorted(newest.values(), key=lambda each: each.place)))

    def has_had(self, version: int, digest: bytes) -> bool | None:
        """Return whether the first shard's log has had a map up to this state; None if it cannot tell."""
        age = self.map.version - version
        if age < 0:
            return False
        digests = self.past_maps + self.map.digest
        start = len(digests) - (age + 1) * MAP_DIGEST_BYTES
        if start < 0 or not digest:
            return None
        return digests[start : start + MAP_DIGEST_BYTES] == digest

    def with_past_map(self, past: ShardMap) -> Sharding:
        """Return the state of the first shard that remembers the version before its map."""
        return replace(self, past_maps=(self.past_maps + past.digest)[-PAST_MAPS * MAP_DIGEST_BYTES :])

    def unexplained_slots(self, newer: ShardMap) -> int:
        """Return the slots that a map takes although they are not frozen, or gives without their keys.

        A move ends only after the freeze and the import were committed, and a shard begins its next move only
        after it has learned of that end. So there are no such slots, unless a log was set back.
        """
        changed = self.owned_bits ^ self.with_map(newer).owned_bits
        return changed & ~self._moving_bits if self.is_undecided else changed

    def with_map(self, newer: ShardMap) -> Sharding:
        """Return the state after a map was recorded. A map that is not newer changes nothing.

        Versions may be skipped. If the running move is gone, the owner of its slots tells how it has ended.
        """
        if newer.id != self.map.id or newer.version <= self.map.version:
            return self
        if self.move in newer.moves:
            return replace(self, map=newer)
        return replace(self, map=newer, is_frozen=False, imported=None)
