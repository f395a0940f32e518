"""Restoring: the request that sets up a link to a node, and which of its refusals are worth another attempt.

The node's side is `features.connection_restore`, which explains why a pipeline of ordinary commands is not
safe.
"""

from __future__ import annotations

from typing import Final

from ironkv.proxy import replies
from ironkv.proxy.link import encode
from ironkv.resp.parser import UNAUTHENTICATED_ARGUMENTS, UNAUTHENTICATED_BULK
from ironkv.state.commands.table import Args

PIECE_BYTES: Final = UNAUTHENTICATED_BULK
"""Maximum bytes in one argument of IRONKV RESTORE. A node accepts no longer argument before the login."""
NODE_IS_FULL: Final = b"-ERR max number of clients reached"
NOT_NOW: Final = (b"-LIMITED ", b"-BUSY ")
"""Refusals after which the same request may soon succeed on the same connection."""
NO_ROOM: Final = (b"-OOM ", b"-MISCONF ")
"""Refusals for lack of memory or disk space.

Resuming and restoring are tried again after these, because the client cannot continue without them. Opening a
session is not, and so `is_passing` leaves them out: the write that would wait may be the DEL that makes room.
"""
_PASSING: Final = (*NOT_NOW, b"-TRYAGAIN ", b"-ERR internal error", NODE_IS_FULL)


def restore_request(requests: list[Args]) -> Args:
    """Return the IRONKV RESTORE that runs these requests, and fails as a whole if one of them fails."""
    wire = encode(requests)
    pieces = [wire[at : at + PIECE_BYTES] for at in range(0, len(wire), PIECE_BYTES)]
    return [b"IRONKV", b"RESTORE", *pieces]


def needs_login_first(request: Args) -> bool:
    """Return whether a request has more arguments than a node accepts before the login."""
    return len(request) > UNAUTHENTICATED_ARGUMENTS


def is_passing(wire: bytes) -> bool:
    """Return whether a node has refused one of the proxy's own requests for a reason that may pass.

    This includes an unknown outcome, because all of the proxy's own requests can safely be repeated. At
    worst, a session is opened twice, and the unused one expires.
    """
    return wire.startswith(_PASSING) or replies.is_not_served(wire) or replies.is_unknown(wire)
