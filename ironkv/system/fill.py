"""The *fill*: one scale for how short a node is of memory or of disk space.

    0            0.9            1                        2
    | enough     | last tenth   | margin                 | exhausted

At 1, the node refuses commands that add data. For the memory, that is `maxmemory`, and the margin is the one
above it. For the disk, the margin is half of `disk.reserve`.
"""

from typing import Final

NEARLY_FULL: Final = 0.9
"""Fill from which a node refuses new jobs for a long queue."""
FULL: Final = 1.0
"""Fill from which a node refuses all new data, and only the workers of job queues may still add some."""
NEARLY_EXHAUSTED: Final = 1.95
"""Fill from which no job may begin, because the rest of the margin is needed to finish those that run."""
EXHAUSTED: Final = 2.0
"""Fill from which not even a worker may add data."""
