"""The *fill*: one scale for how short a node is of memory or of disk space.

    0            0.9            1                        2
    | enough     | last tenth   | margin                 | exhausted

At 1, the node is full. Only the jobs of a queue can take it further (`server.job_room`).
`server.scarcity` says where the margin of each limit begins and ends.
"""

from enum import Enum
from typing import Final

NEARLY_FULL: Final = 0.9
"""Fill from which a node refuses new jobs for a long queue."""
FULL: Final = 1.0
"""Fill from which a node refuses new data, unless jobs have been handed out."""
EXHAUSTED: Final = 2.0
"""The end of the margin."""


class SpaceLimit(Enum):
    """A limit that can make a node full."""

    MAXMEMORY = "OOM command not allowed:", "memory", "raise maxmemory"
    MACHINE = "OOM command not allowed:", "machine's memory", "add memory"
    QUOTA = "MISCONF", "disk quota", "raise disk.quota"
    DISK = "MISCONF", "disk", "add disk space"

    def __init__(self, error_code: str, noun: str, remedy: str) -> None:
        self.error_code = error_code
        self.noun = noun
        self.remedy = remedy
