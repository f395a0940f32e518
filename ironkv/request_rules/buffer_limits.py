"""Buffer limits: which clients a node or a proxy closes when their buffers take too much memory."""

from __future__ import annotations

from typing import NamedTuple

from ironkv.resp.parser import UNAUTHENTICATED_BULK


def eviction_rank(size: int, *, is_logged_in: bool) -> tuple[bool, int]:
    """Return the rank of a client whose buffers take `size` bytes. The highest rank is closed first.

    As in Redis, `maxmemory-clients` closes the clients with the largest buffers first. But clients without a
    login that hold more than a login needs go before all others, so that a crowd of strangers cannot push out
    an application.
    """
    return not is_logged_in and size > UNAUTHENTICATED_BULK, size


class SubscriberLimit(NamedTuple):
    """A node's `client-output-buffer-limit pubsub`, in bytes of unsent output. 0 means no limit."""

    hard: int
    """Bytes at which the connection is closed immediately."""
    soft: int = 0
    """Bytes that a subscriber may exceed for at most `soft_s` seconds without a break."""
    soft_s: int = 0
