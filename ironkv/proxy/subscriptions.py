"""Subscriptions of one client.

A request that changes them goes to the leader like any other. The leader checks it, writes its confirmations
and puts the connection into the subscriber's mode. But it sends only invalidations on that link. Published
messages come from `feeds`, and the client gets the confirmations once these have made the same change.
"""

from __future__ import annotations

import re
from typing import Final

from ironkv.proxy.client_socket import ClientSocket
from ironkv.proxy.feeds import Feeds, one_by_one
from ironkv.proxy.merge import Name
from ironkv.proxy.replies import INVALIDATE_CHANNEL, decode
from ironkv.proxy.state import ConnectionState
from ironkv.state.commands.table import Args

_MESSAGE: Final = re.compile(rb"[*>][34]\r\n\$\d+\r\n(?:[ps]?message|([ps]?)(un)?subscribe)\r\n")


class Subscriptions:
    """Subscriptions of one client."""

    __slots__ = ("_confirmations", "_due", "_feeds", "_names", "_socket", "_state")

    def __init__(self, socket: ClientSocket, state: ConnectionState) -> None:
        self._socket = socket
        self._state = state
        self._names: set[Name] = set()
        """Subscriptions that the leader has confirmed."""
        self._due = 0
        """Number of confirmations that the request in flight lacks."""
        self._confirmations: list[bytes] = []
        """Those that it has."""
        self._feeds: Feeds | None = None

    @property
    def is_active(self) -> bool:
        return bool(self._names)

    @property
    def is_changing(self) -> bool:
        """Whether confirmations wait for the feeds. The client advances once they are sent."""
        return self._feeds is not None and self._feeds.is_changing

    @property
    def memory(self) -> int:
        """Bytes of the messages that wait here."""
        return 0 if self._feeds is None else self._feeds.memory

    @property
    def is_for_invalidations(self) -> bool:
        return (b"", INVALIDATE_CHANNEL) in self._names

    def begin(self, args: Args) -> None:
        """Prepare for the confirmations of a request that changes subscriptions."""
        kind = args[0].lower().removesuffix(b"unsubscribe")
        self._due = len(args) - 1 or max(1, sum(each == kind for each, _ in self._names))

    def abandon(self) -> None:
        """Forget the request in flight, because it has got an error or has lost its link."""
        self._due = 0
        self._confirmations = []

    @property
    def come_as_arrays(self) -> bool:
        """Whether the next array may be a message or a confirmation. `is_message` must then see it whole."""
        return self._state.proto == 2 and bool(self._names or self._due)

    def is_message(self, wire: bytes) -> bool:
        """Return whether this is a message, or a confirmation for the client."""
        match = _MESSAGE.match(wire) if wire[0] == ord(">") or self.come_as_arrays else None
        return match is not None and (match[1] is None or self._due > 0)

    @staticmethod
    def is_confirmation(wire: bytes) -> bool:
        match = _MESSAGE.match(wire)
        return match is not None and match[1] is not None

    def on_message(self, wire: bytes) -> bool:
        """Handle what `is_message` has accepted. Return whether it completes the request in flight."""
        match = _MESSAGE.match(wire)
        assert match is not None
        kind, is_end = match.groups()
        if kind is None:
            self._socket.push(wire)
            return False
        self._confirmations.append(wire)
        self._due -= 1
        if self._due:
            return False
        confirmations = self._confirmations
        self._confirmations = []
        names = [(kind, decode(each)[1]) for each in confirmations]
        (self._names.difference_update if is_end else self._names.update)(names)
        self._state.note_subscription()
        self._feeds = self._feeds or Feeds(self._socket, self._state)
        self._feeds.change(names, confirmations, is_end=bool(is_end))
        return True

    def restore(self) -> list[Args]:
        """Return the requests that restore the subscriptions on the next link."""
        return one_by_one(b"subscribe", sorted(self._names))

    def clear(self) -> None:
        self._names.clear()
        if self._feeds is not None:
            self._feeds.close()
