"""Runs Python's garbage collector on recently created objects whenever the memory use has grown.

A full garbage collection would visit every key and value, and would block a large node for seconds. So a node
collects only the young generations. As a consequence, a long-lived object is never freed if it is part of a
reference cycle, and the code must avoid such cycles. The simulation tests check that
(`tests.sim.whole.cycles`).

Short-lived cycles cannot be avoided: a caught exception refers to its stack frames, which refer to the
request. Python starts a collection after a fixed number of new objects, regardless of their size, so a few
failed requests of 100 MB could stay in memory for a long time. This file therefore also starts a collection
each time that the memory use has grown by `GROWTH_BYTES`.

That collection covers both young generations. Otherwise new values would pile up in the middle generation,
and a later collection would have to visit them all at once. For example, a sorted set and a hash of 200,000
elements would then block the node for a tenth of a second, long after they were written.
"""

import gc
from typing import Final

from ironkv.state.commands.admin.process_memory import SELDOM, process_memory

INTERVAL_S: Final = 0.25
GROWTH_BYTES: Final = 8 << 20
"""Growth of memory use in bytes after which the young generations are collected."""


class CycleCollector:
    """A trigger for young collections by allocated bytes, in addition to Python's trigger by object count."""

    def __init__(self) -> None:
        self._least_bytes = process_memory.bytes(SELDOM)
        """Lowest memory use in bytes since the last collection."""

    def check(self) -> None:
        """Run a collection if memory use has grown enough. Call this every `INTERVAL_S` seconds."""
        used_bytes = process_memory.bytes(SELDOM)
        self._least_bytes = min(self._least_bytes, used_bytes)
        if used_bytes - self._least_bytes >= GROWTH_BYTES and gc.isenabled():
            gc.collect(1)
            self._least_bytes = used_bytes
