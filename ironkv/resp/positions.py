"""Positions: the identity of a published message, which a node adds for `ironkv proxy` (IRONKV FEED).

A position is (origin, number, part). Every node delivers the messages of one origin in ascending order.
"""

from __future__ import annotations

from typing import Final, TypeAlias

Position: TypeAlias = tuple[int, int, int]

LOG: Final = 1
"""Origin of messages in the log. The number is the index of the entry, and the part counts within it."""
EVENTS: Final = 2
"""Origin of keyspace notifications, with numbers as for `LOG`. A node may have them disabled."""
FIRST_PROCESS: Final = 3
"""Lowest origin that is the random id of a node's process, which numbers the messages of its clients."""
