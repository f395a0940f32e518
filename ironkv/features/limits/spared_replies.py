"""Decides which unsent replies do not count against `maxmemory-clients`.

After LPOP q 14000, the reply is the only copy of 14,000 jobs. Closing the client would lose them. And if a
pipeline is cut off after an INCR, the client's library sends the INCR again. The leader cannot refuse such
writes beforehand, because it logs most of them without knowing their replies. So it delivers the replies,
which are already in memory. The client's further requests wait until it has read them.

A client is *stalled* if it has unread replies or is blocked, and its buffers have not changed for
`PATIENCE_S`. These clients are spared:

    the limit is the default, and that much memory is still free   all but stalled ones that have not written
    an operator has set the limit, or less memory is free          those that have written and are not stalled
    the node is about to run out of memory                         only the largest of these

In the first case, the rest of a pipeline that waits for its client to read does not count either. Under the
default limit, neither do the complete requests that a spared client has queued: they drain by themselves, and
the node stops reading from a client that has 1 MB of them. Requests that a follower has forwarded are spared
like replies, because they may have taken effect.
Subscribers and clients without a login are never spared, because their output can grow without an end.
"""

from collections.abc import Mapping
from typing import Final

from ironkv.features.forwarding.forwarded_client import ForwardedClient
from ironkv.features.memory import machine_memory
from ironkv.server.client import Client
from ironkv.server.connection import Connection

PATIENCE_S: Final = 10.0


class SparedReplies:
    """Tracks the progress of the clients with unsent replies, while all buffers together exceed the limit."""

    def __init__(self) -> None:
        self._seen: dict[int, tuple[int, float]] = {}
        """By client id: the bytes of its buffers, and the time since which they have not changed."""

    def forget(self) -> None:
        self._seen = {}

    def among(
        self, sizes: Mapping[Client, int], now_s: float, limit: int, *, is_default: bool
    ) -> dict[Client, int]:
        """Return the bytes that do not count, by client. `sizes` has the `memory` of all clients."""
        is_ample = is_default and machine_memory.free_for_lua() >= limit
        before = self._seen
        self._seen = {}
        spared = {}
        for client, size in sizes.items():
            if not size or client.listens or not client.authenticated:
                continue
            unsent = client.buffer_sizes()[1]
            has_unread = unsent > 0
            if is_ample:
                unsent += _unread_pipeline(client)
            if is_default:
                unsent += client.queue_memory
            if (forwarded := client.state(ForwardedClient)) is not None:
                unsent += forwarded.memory
            if not unsent:
                continue
            last_size, since_s = before.get(client.id, (0, now_s))
            if size != last_size:
                since_s = now_s
            self._seen[client.id] = size, since_s
            is_stalled = now_s - since_s >= PATIENCE_S and (has_unread or client.blocked)
            reasons = client.has_written, not is_stalled
            if any(reasons) if is_ample else all(reasons):
                spared[client] = unsent
        if len(spared) > 1 and machine_memory.free_for_query() < 0:
            largest = max(spared, key=spared.__getitem__)
            return {largest: spared[largest]}
        return spared


def _unread_pipeline(client: Client) -> int:
    """Return the bytes of requests that wait for the client to read (`server.read_ahead`)."""
    ahead = client.read_ahead if isinstance(client, Connection) else None
    return 0 if ahead is None else ahead.size
