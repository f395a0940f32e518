"""Cycles: runs Python's cycle collector when the memory has grown.

A full collection visits the whole state, and would stop a large node for seconds. So a node collects only its
young objects, and objects that live long must not form a cycle once they are unused. The simulation checks
that (`tests.sim.whole.cycles`).

Short cycles cannot be ruled out, because a caught exception refers to its frames. Python collects them after
so many new objects, however large these are, and the frames hold requests of any size. Hence this check.
"""

from __future__ import annotations

import gc
from typing import Final

from ironkv.state.commands.admin.process_memory import SELDOM, process_memory

INTERVAL_S: Final = 0.25
GROWTH_BYTES: Final = 8 << 20
"""Growth of the memory after which the youngest objects are collected."""
YOUNG_COLLECTIONS: Final = 10
"""Number of such collections after which their survivors are examined once more, for the last time."""


class CycleCollector:
    """Collects young cycles by bytes, in addition to Python's own schedule."""

    def __init__(self) -> None:
        self._least_bytes = process_memory.bytes(SELDOM)
        """Lowest memory since the last collection."""

    def check(self) -> None:
        """Collect if that is due. Call it every `INTERVAL_S`."""
        used_bytes = process_memory.bytes(SELDOM)
        self._least_bytes = min(self._least_bytes, used_bytes)
        if used_bytes - self._least_bytes >= GROWTH_BYTES and gc.isenabled():
            _, young_collections, _ = gc.get_count()
            gc.collect(1 if young_collections >= YOUNG_COLLECTIONS else 0)
            self._least_bytes = used_bytes
