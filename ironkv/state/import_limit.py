"""The limit on a shard's memory usage while hash slots are moved to it, as used by both nodes and tools."""

from typing import Final

IMPORT_SHARE: Final = 0.75
"""Fraction of a shard's memory for keys that incoming slots may fill. The rest is left for client writes."""


def import_limit(maxmemory: int, empty: int) -> int:
    """Return the memory usage in bytes at which imports stop. `empty` is the usage of a node without keys."""
    return empty + int(IMPORT_SHARE * (maxmemory - empty))
