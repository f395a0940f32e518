"""Import limit: how full a shard may get by keys that move to it. Nodes and tools must agree on that."""

from __future__ import annotations

from typing import Final

IMPORT_SHARE: Final = 0.75
"""Fraction of a target's memory for keys that imports may fill. The rest is kept for its own clients."""


def import_limit(maxmemory: int, empty: int) -> int:
    """Return the memory usage in bytes at which imports stop. `empty` is the usage of a node without keys."""
    return empty + int(IMPORT_SHARE * (maxmemory - empty))
