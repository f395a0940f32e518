"""Periodically returns freed heap memory to the operating system.

glibc's allocator adapts to large blocks: after one block of 24 MB has been freed, it keeps up to 48 MB of
free memory for reuse. So a single large request or reply could permanently double the size of the proxy's
process.
"""

import asyncio
from typing import Final

from ironkv.system import heap

INTERVAL_S: Final = 2.0


async def return_free_pages() -> None:
    """Return free pages to the system at intervals, until the task is cancelled."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        heap.trim()
