"""Positions: identify pub/sub messages, so that `ironkv proxy` can recognize one that it has already seen.

A node adds a position to each message that it sends to a proxy (IRONKV FEED). A position is a tuple (origin,
number, part). The origin says where the message comes from: the Raft log, keyspace notifications, or the
clients of one node process. For the first two, `number` is the index of a log entry, and `part` counts the
messages within that entry. For the clients of a node process, `number` is a counter of the messages that they
have published. Every node delivers the messages of one origin in ascending order of (number, part).
"""

from __future__ import annotations

from typing import Final, TypeAlias

Position: TypeAlias = tuple[int, int, int]

LOG: Final = 1
"""Origin of messages in the Raft log. `number` is the entry's index, and `part` counts within the entry."""
EVENTS: Final = 2
"""Origin of keyspace notifications, with numbers as for `LOG`. A node may have them disabled."""
FIRST_PROCESS: Final = 3
"""Lowest origin that is the random id of a node's process, which numbers the messages of its clients."""

COUNTING: Final = b">1\r\n$8\r\ncounting\r\n"
"""Push to a proxy: the other nodes do not yet know of the change of subscriptions that it has just made."""
COUNTED: Final = b">1\r\n$7\r\ncounted\r\n"
"""Push to a proxy: the wait that the oldest open `COUNTING` has announced is over."""
