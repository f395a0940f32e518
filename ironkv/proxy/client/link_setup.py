"""Restoring: the request that sets up a link to a node, and which of its refusals are worth another attempt.

The node's side is `features.connection_restore`, which explains why a pipeline of ordinary commands is not
safe.
"""

from __future__ import annotations

from typing import Final

from ironkv.proxy import replies
from ironkv.proxy.cluster.link import encode
from ironkv.resp.parser import UNAUTHENTICATED_ARGUMENTS, UNAUTHENTICATED_BULK
from ironkv.state.commands.table import Args

PIECE_BYTES: Final = UNAUTHENTICATED_BULK
"""Maximum bytes in one argument of IRONKV RESTORE. A node accepts no longer argument before the login."""
PART_BYTES: Final = 32 << 10
"""Approximate bytes of subscriptions in one IRONKV RESTORE (`in_parts`)."""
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
_PASSING: Final = (*NOT_NOW, b"-TRYAGAIN ", b"-ERR internal error", NODE_IS_FULL)


def restore_request(requests: list[Args]) -> Args:
    """Return the IRONKV RESTORE that runs these requests, and fails as a whole if one of them fails."""
    wire = encode(requests)
    pieces = [wire[at : at + PIECE_BYTES] for at in range(0, len(wire), PIECE_BYTES)]
    return [b"IRONKV", b"RESTORE", *pieces]


def in_parts(requests: list[Args]) -> list[list[Args]]:
    """Divide requests into parts, each of which is sent in an IRONKV RESTORE of its own.

    A Celery client can have 100,000 subscriptions. A node needs seconds to restore these, and in one request
    it would look as if it were frozen. With parts, each reply shows that the node makes progress.

    Only a change of subscriptions begins a new part, so a transaction is never divided. The other state is
    small or quick to restore: a watch has at most 256 keys, and all prefixes of CLIENT TRACKING are one
    command, which the node would have to check against all earlier prefixes again for each part.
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


def needs_login_first(request: Args) -> bool:
    """Return whether a request has more arguments than a node accepts before the login."""
    return len(request) > UNAUTHENTICATED_ARGUMENTS


def is_passing(wire: bytes) -> bool:
    """Return whether a node has refused one of the proxy's own requests for a reason that may pass.

    This includes an unknown outcome, because all of the proxy's own requests can safely be repeated. At
    worst, a session is opened twice, and the unused one expires.
    """
    return wire.startswith(_PASSING) or replies.is_not_served(wire) or replies.is_unknown(wire)
