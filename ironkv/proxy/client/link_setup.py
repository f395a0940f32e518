"""Builds the IRONKV RESTORE request that gives a new connection to a node the client's state.

That state includes the user, the database and the subscriptions. This file also says which of the node's
errors are temporary, and so worth a retry. The node's side is `features.connection_restore`, which explains
why a pipeline of ordinary commands would not be safe.
"""

from collections.abc import Collection, Iterator
from itertools import chain
from math import ceil
from typing import Final

from ironkv.proxy import replies
from ironkv.proxy.cluster.large_requests import are_large, encode_in_pieces
from ironkv.proxy.cluster.link import encode
from ironkv.resp.parser import UNAUTHENTICATED_ARGUMENTS, UNAUTHENTICATED_BULK, wire_size
from ironkv.state.commands.table import Args

PIECE_BYTES: Final = UNAUTHENTICATED_BULK
"""Maximum bytes in one argument of IRONKV RESTORE. A node accepts no longer argument before the login."""
PART_BYTES: Final = 32 << 10
"""Approximate bytes of subscriptions in one IRONKV RESTORE (`in_parts`)."""
_RESTORE: Final = [b"IRONKV", b"RESTORE"]
_REQUEST_BYTES: Final = 32
"""Approximate bytes of an encoded SUBSCRIBE without its name."""
_OF_SUBSCRIPTIONS: Final = frozenset(
    prefix + word for prefix in (b"", b"p", b"s") for word in (b"subscribe", b"unsubscribe")
)
NODE_IS_FULL: Final = b"-ERR max number of clients reached"
NOT_NOW: Final = (b"-LIMITED ", b"-BUSY ")
"""Refusals after which the same request may soon succeed on the same connection."""
NO_ROOM: Final = (b"-OOM ", b"-MISCONF ")
"""Refusals for lack of memory or disk space.

Resuming and restoring are retried after these, because the client cannot continue without them. Opening a
session is not, and so `is_passing` leaves them out: the waiting write may be the DEL that frees memory.
"""
USERS_SPREAD_S: Final = 2.0
"""Seconds for which a further shard may refuse a login before the client is closed."""
_PASSING: Final = (*NOT_NOW, b"-TRYAGAIN ", b"-ERR internal error", NODE_IS_FULL)


class _LargeRestore(Collection[bytes]):
    """Words of an IRONKV RESTORE that are made while it is sent, so that a transaction is not held twice."""

    def __init__(self, requests: list[Args]) -> None:
        self._requests = requests

    def __len__(self) -> int:
        return len(_RESTORE) + ceil(wire_size(self._requests) / PIECE_BYTES)

    def __iter__(self) -> Iterator[bytes]:
        return chain(_RESTORE, encode_in_pieces(self._requests, PIECE_BYTES))

    def __contains__(self, word: object) -> bool:
        return any(each == word for each in self)


def restore_request(requests: list[Args]) -> Collection[bytes]:
    """Return the IRONKV RESTORE that runs these requests, and fails as a whole if one of them fails."""
    if are_large(requests):
        return _LargeRestore(requests)
    wire = encode(requests)
    pieces = [wire[at : at + PIECE_BYTES] for at in range(0, len(wire), PIECE_BYTES)]
    return [*_RESTORE, *pieces]


def in_parts(requests: list[Args]) -> list[list[Args]]:
    """Split the requests that restore a connection into parts, each for a separate IRONKV RESTORE.

    A Celery client can have 100,000 subscriptions. A node needs seconds to restore these, and with a single
    request, the proxy could not tell that from a frozen node. With parts, each reply shows progress.

    A new part begins only at a SUBSCRIBE or UNSUBSCRIBE, so a transaction is never split. Nothing but the
    subscriptions is worth splitting: at most 256 watched keys are restored, and several CLIENT TRACKING
    commands would be slower than one, because the node compares the prefixes of each command with all earlier
    prefixes.
    """
    parts: list[list[Args]] = [[]]
    size = 0
    for args in requests:
        if args[0] in _OF_SUBSCRIPTIONS:
            if size >= PART_BYTES:
                parts.append([])
                size = 0
            size += _REQUEST_BYTES + len(args[1])
        parts[-1].append(args)
    return parts if requests else []


def needs_login_first(request: Collection[bytes]) -> bool:
    """Return whether a request has more arguments than a node accepts before the login."""
    return len(request) > UNAUTHENTICATED_ARGUMENTS


def may_lack_user(wire: bytes, refused_s: float, *, is_first_shard: bool) -> bool:
    """Return whether a shard's error may only mean that the shard does not have the client's user yet.

    The shard may be new, or may have been cut off. It has refused the client for `refused_s` seconds.
    """
    return wire.startswith(b"-WRONGPASS") and not is_first_shard and refused_s < USERS_SPREAD_S


def is_passing(wire: bytes) -> bool:
    """Return whether `wire` is a temporary error in reply to one of the proxy's own requests.

    The error UNKNOWN counts as temporary, too, because all of the proxy's own requests are safe to repeat. At
    worst, a session is opened twice, and the unused one expires.
    """
    return wire.startswith(_PASSING) or replies.is_not_served(wire) or replies.is_unknown(wire)
