"""Asks Linux how many bytes the other end of a local TCP connection has left unread.

This is the query of `ss`, described in sock_diag(7). It needs no privilege, and finds the socket of any user
or container, as long as that socket is in the same network namespace.
"""

import asyncio
import socket
import struct
from functools import singledispatch
from typing import Final

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ALL_ONES: Final = 0xFFFF_FFFF
"""As a set of states, all states. As half of a cookie, any socket."""
_TCP_LISTEN: Final = 10
_REQUEST: Final = struct.Struct("=IHH8x BBxxI 2s2s16s16s4xII")
"""`struct nlmsghdr`, and `struct inet_diag_req_v2` with its `struct inet_diag_sockid`."""
_ANSWER: Final = struct.Struct("=4xH10x xB54xI")
"""The type of `struct nlmsghdr`, and `idiag_state` and `idiag_rqueue` of `struct inet_diag_msg`."""


@singledispatch
def unread_by_peer(transport: asyncio.BaseTransport) -> int | None:
    """Return the bytes that wait in the peer's socket, or None if the system does not show that socket.

    A transport without a socket, as in simulation tests, registers its own implementation.
    """
    ours = transport.get_extra_info("sockname")
    theirs = transport.get_extra_info("peername")
    if not (isinstance(ours, tuple) and isinstance(theirs, tuple) and hasattr(socket, "AF_NETLINK")):
        return None
    family = socket.AF_INET if len(ours) == 2 else socket.AF_INET6
    try:
        request = _REQUEST.pack(
            _REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST,
            family, socket.IPPROTO_TCP, _ALL_ONES,
            theirs[1].to_bytes(2), ours[1].to_bytes(2),
            socket.inet_pton(family, theirs[0]), socket.inet_pton(family, ours[0]),
            _ALL_ONES, _ALL_ONES,
        )  # fmt: skip
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
            kernel.send(request)
            answer = kernel.recv(_ANSWER.size, socket.MSG_DONTWAIT)
    except OSError:  # a sandbox forbids the query, or no file descriptor is left
        return None
    kind, state, unread = _ANSWER.unpack(answer.ljust(_ANSWER.size))
    # If no connection matches, the kernel answers with an error, or with a socket that listens on that port.
    return unread if kind == _SOCK_DIAG_BY_FAMILY and state != _TCP_LISTEN else None
