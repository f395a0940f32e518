"""Keeps the buffers of the proxy's clients within `--maxmemory-clients`, and closes a client only if it must.

Most of an ordinary client's memory is *in transit*: requests that wait for their replies, and replies that
wait to be read. It drains by itself, and backpressure bounds it for each client. Closing the client would
lose popped jobs, or make its library repeat a pipeline. So the proxy takes these steps instead:

    memory of all clients     what happens
    ----------------------    ---------------------------------------------------------------------------
    half of the limit         Large replies are passed on as they arrive (`ProxyCore.is_short_of_memory`).
    the limit                 Large requests that are still arriving get OOM, and large transactions will
                              get EXECABORT. Clients without a login, and subscribers, are closed.
    a quarter above it        Ordinary clients are closed, too, beginning with those that do not read.
"""

from collections.abc import Collection
from typing import Final, Protocol

from ironkv.request_rules.buffer_limits import eviction_rank

TOLERATED_SHARE: Final = 0.25
"""Share of the limit by which memory in transit may exceed it."""
SHED_MIN: Final = 64 << 10
"""Bytes below which a request or a transaction is not refused, because it can hardly be the cause."""


class BufferedClient(Protocol):
    """What the limit needs of a client."""

    @property
    def memory(self) -> int:
        """Approximate bytes of the client's requests, replies and messages."""

    @property
    def is_trusted(self) -> bool:
        """Whether the client has logged in, or is known to need no password."""

    @property
    def is_subscriber(self) -> bool:
        """Whether the client has a subscription, or a SUBSCRIBE among its waiting requests."""

    @property
    def is_slow(self) -> bool:
        """Whether the proxy waits for the client to read its replies."""

    @property
    def awaits_write(self) -> bool:
        """Whether one of the client's unanswered requests is a write."""

    def shed(self) -> None:
        """Refuse the incomplete request or the open transaction, if that frees most of the memory."""

    def evict(self) -> None:
        """Close the connection at once."""


def reduce_buffers(clients: Collection[BufferedClient], limit: int) -> None:
    """Free memory, now that `clients` together hold more than `limit` bytes."""
    sizes = {client: client.memory for client in clients}
    spared = {client for client in sizes if client.is_trusted and not client.is_subscriber}
    excess = sum(sizes.values()) - limit
    tolerated = min(sum(sizes[client] for client in spared), int(TOLERATED_SHARE * limit))

    def rank(client: BufferedClient) -> tuple[bool, int]:
        return eviction_rank(sizes[client], is_logged_in=client.is_trusted)

    # The others are closed only for what exceeds the limit even without the memory in transit.
    unspared_excess = excess - sum(sizes[client] for client in spared)
    for client in sorted(sizes, key=rank, reverse=True):
        if excess <= 0:
            return
        if client.is_trusted and sizes[client] >= SHED_MIN:
            client.shed()
            freed = sizes[client] - client.memory
            sizes[client] -= freed
            excess -= freed
            if client not in spared:
                unspared_excess -= freed
            if freed:
                continue
        is_stranger, _ = rank(client)
        if client not in spared and sizes[client] and (is_stranger or unspared_excess > 0):
            client.evict()
            unspared_excess -= sizes[client]
            excess -= sizes.pop(client)

    def last_rank(client: BufferedClient) -> tuple[bool, bool, int]:
        return client.is_slow, client.is_slow and not client.awaits_write, sizes[client]

    for client in sorted(sizes, key=last_rank, reverse=True) if excess > tolerated else ():
        client.evict()
        excess -= sizes[client]
        if excess <= tolerated:
            return
