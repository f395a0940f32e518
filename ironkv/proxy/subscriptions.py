"""Subscriptions of one client. They are held on its link to the leader, and end with that link."""

from __future__ import annotations

import re
from typing import Final

from ironkv.commands.table import Args
from ironkv.proxy.client import Client
from ironkv.proxy.replies import INVALIDATE_CHANNEL, decode
from ironkv.proxy.state import ConnectionState

_MESSAGE: Final = re.compile(rb"[*>][34]\r\n\$\d+\r\n(?:[ps]?message|([ps]?)(un)?subscribe)\r\n")


class Subscriptions:
    """Subscriptions of one client."""

    __slots__ = ("_client", "_due", "_is_amid_request", "_names", "_state")

    def __init__(self, client: Client, state: ConnectionState) -> None:
        self._client, self._state = client, state
        self._names: set[tuple[bytes, bytes]] = set()
        """Each subscription's kind (the prefix of its command) and name."""
        self._due = 0
        """Number of confirmations that the request in flight lacks."""
        self._is_amid_request = False
        """Whether the client has some of them."""

    @property
    def is_active(self) -> bool:
        return bool(self._names)

    @property
    def is_for_invalidations(self) -> bool:
        return (b"", INVALIDATE_CHANNEL) in self._names

    def begin(self, args: Args) -> None:
        """Prepare for the confirmations of a request that changes subscriptions."""
        kind = args[0].lower().removesuffix(b"unsubscribe")
        self._due = len(args) - 1 or max(1, sum(each == kind for each, _ in self._names))

    def refused(self) -> None:
        """Note that the request has got an error instead."""
        self._due = 0

    def is_message(self, wire: bytes) -> bool:
        """Return whether this is a message, or a confirmation for the client."""
        may_be = wire[0] == ord(">") or (self._state.proto == 2 and bool(self._names or self._due))
        match = _MESSAGE.match(wire) if may_be else None
        return match is not None and (match[1] is None or self._due > 0)

    @staticmethod
    def is_confirmation(wire: bytes) -> bool:
        match = _MESSAGE.match(wire)
        return match is not None and match[1] is not None

    def on_message(self, wire: bytes) -> bool:
        """Pass on what `is_message` has accepted. Return whether it completes the request in flight."""
        match = _MESSAGE.match(wire)
        assert match is not None
        kind, is_end = match.groups()
        if kind is not None:
            (self._names.discard if is_end else self._names.add)((kind, decode(wire)[1]))
            self._due -= 1
            self._is_amid_request = self._due > 0
        self._client.push(wire)
        return kind is not None and not self._due

    def survives_link(self) -> bool:
        """Handle the end of the link. Return False if the client may miss a message.

        Invalidations need not be complete, because the client is told to drop all that it has cached.
        """
        is_amid_request, self._due = self._is_amid_request, 0
        return not is_amid_request and self._names <= {(b"", INVALIDATE_CHANNEL)}

    def restore(self) -> list[Args]:
        """Return the last requests that prepare the next link. Each has one reply."""
        return [[b"SUBSCRIBE", INVALIDATE_CHANNEL]] if self._names else []

    def clear(self) -> None:
        self._names.clear()
