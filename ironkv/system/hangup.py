"""Hang-ups: asks the kernel whether a peer has closed a connection, before the event loop has read that far.

The event loop reports the bytes of a socket first, and their end in a later turn. A process that was stopped
for a while would therefore run the requests of clients that have left long ago.
"""

from __future__ import annotations

import asyncio
import select
from functools import singledispatch
from typing import Final

_HUNG_UP: Final[int] = getattr(select, "POLLRDHUP", select.POLLHUP)
"""Event of a socket whose peer sends no more. Only Linux tells it from the end of both directions."""


@singledispatch
def has_hung_up(transport: asyncio.BaseTransport) -> bool:
    """Return whether the end of the stream, or a reset, has arrived. Unread bytes may precede it.

    This costs one system call. A transport without a socket, as in the simulation, registers its own answer.
    """
    sock = transport.get_extra_info("socket")
    if sock is None or sock.fileno() < 0:  # the event loop has already closed it
        return True
    poller = select.poll()
    poller.register(sock.fileno(), _HUNG_UP)
    return bool(poller.poll(0))
