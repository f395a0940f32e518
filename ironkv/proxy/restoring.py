"""Restoring: the one request that sets up a link to a node (`features.restoration`), and its refusals."""

from __future__ import annotations

from typing import Final

from ironkv.proxy import replies
from ironkv.proxy.link import encode
from ironkv.resp.parser import UNAUTHENTICATED_ARGUMENTS, UNAUTHENTICATED_BULK
from ironkv.state.commands.table import Args

PIECE_BYTES: Final = UNAUTHENTICATED_BULK
NODE_IS_FULL: Final = b"-ERR max number of clients reached"
NOT_NOW: Final = (b"-LIMITED ", b"-BUSY ")
"""Refusals after which the same connection may soon be served."""
NO_ROOM: Final = (b"-OOM ", b"-MISCONF ")
"""Refusals that may pass, but that no write should wait for: a DEL may be what ends them."""
_PASSING: Final = (*NOT_NOW, b"-TRYAGAIN ", b"-ERR internal error", NODE_IS_FULL)


def restore_request(requests: list[Args]) -> Args:
    """Return the IRONKV RESTORE that runs these requests as a whole."""
    wire = encode(requests)
    pieces = [wire[at : at + PIECE_BYTES] for at in range(0, len(wire), PIECE_BYTES)]
    return [b"IRONKV", b"RESTORE", *pieces]


def needs_login_first(request: Args) -> bool:
    """Return whether a request is larger than a node accepts from a connection that is not logged in."""
    return len(request) > UNAUTHENTICATED_ARGUMENTS


def is_passing(wire: bytes) -> bool:
    """Return whether a node has refused one of the proxy's own requests for a reason that may pass.

    All of these requests can be repeated, even after an unknown outcome: an unused session ends by itself.
    """
    return wire.startswith(_PASSING) or replies.is_not_served(wire) or replies.is_unknown(wire)
