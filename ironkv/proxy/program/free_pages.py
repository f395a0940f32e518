"""Free pages: returns the memory that large requests and replies have left.

Once glibc has seen a block of 24 MB, it keeps twice as many free bytes for later ones. One such request would
so double the size of a proxy for good.
"""

from __future__ import annotations

import asyncio
from typing import Final

from ironkv.system import heap

INTERVAL_S: Final = 2.0


async def return_free_pages() -> None:
    """Return free pages to the system at intervals, until the task is cancelled."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        heap.trim()
