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
from typing import TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from ironkv.keyspace.shard_map import Move, Ranges, Shard, ShardMap, bits_of, ranges_of, table_of
from ironkv.keyspace.slots import SLOTS

Attempt: TypeAlias = tuple[int, int]
"""One try to copy the slots of a move: (term of the source's leader, number within that term)."""


class Import(Struct, frozen=True, array_like=True):
    """Progress of the running move at its target."""

    attempt: Attempt
    parts: int = 0
    """Number of applied parts. While it is 0, keys in these slots are left over."""
    is_complete: bool = False


class Sharding(Struct, frozen=True, array_like=True, dict=True):
    """Place of a shard in its cluster. Every change creates a new object."""

    name: str
    token: bytes
    map: ShardMap
    """Newest map that this shard has recorded."""
    is_frozen: bool = False
    """Whether the slots of `move` are frozen. Only its source sets this."""
    imported: Import | None = None
    """Progress of `move` if this shard is its target, and a part has arrived."""
    shared_index: int = 0
    """Index in the log of the first shard from which users, functions and encoding limits were copied."""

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

    def with_map(self, newer: ShardMap) -> Sharding:
        """Return the state after a map was recorded. A map that is not newer changes nothing.

        Versions may be skipped. If the running move is gone, the owner of its slots tells how it has ended.
        """
        if newer.id != self.map.id or newer.version <= self.map.version:
            return self
        if self.move in newer.moves:
            return replace(self, map=newer)
        return replace(self, map=newer, is_frozen=False, imported=None)
