"""Buffer limits: which clients a node or a proxy closes when their buffers take too much memory.

An ordinary client that does not read its replies is paused, and its further requests wait. A subscriber must
not be paused. For example, Celery sends a SUBSCRIBE for each task, and reads that connection only when the
application asks for a result. If one of those requests waited, the task's result would be published before
the subscription existed, and Celery would wait for it forever.

So a subscriber's requests run whether or not it reads. As in Redis, all its unread output counts against the
`SubscriberLimit` instead, which closes the connection. A client is a subscriber from the arrival of its first
SUBSCRIBE, even if that request is still behind others. A client without a login never is one.
"""

import re
from typing import Final, NamedTuple

from ironkv.resp.parser import UNAUTHENTICATED_BULK

SUBSCRIBES: Final = frozenset({b"subscribe", b"psubscribe", b"ssubscribe"})
_search_subscribe: Final = re.compile(rb"\*\d+\r\n\$\d+\r\n[ps]?subscribe\r\n", re.IGNORECASE).search


def has_subscribe(data: bytes) -> bool:
    """Return whether a chunk of unparsed requests seems to contain a SUBSCRIBE, PSUBSCRIBE or SSUBSCRIBE."""
    # The regular expression alone would take 3 ms for a value of 1 MB.
    has_word = b"UBSCRIBE\r\n" in data or b"ubscribe\r\n" in data
    return has_word and _search_subscribe(data) is not None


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
