"""Subscriptions of one client: follows SUBSCRIBE and its relatives on the request link.

Such a request goes to the leader like any other. The leader checks the user's permissions, writes the
confirmations, and restricts the commands of a RESP2 subscriber, so the proxy need not imitate any of that.
But the leader sends no published messages on the request link, only invalidations for client-side caching.

Published messages come from `subscription_links`. The client gets the leader's confirmations only once those
links have made the same change. Otherwise it could miss a message that is published after the confirmation.
"""

from __future__ import annotations

import re
from typing import Final

from ironkv.proxy.client_socket import ClientSocket
from ironkv.proxy.connection_state import ConnectionState
from ironkv.proxy.merge import Name
from ironkv.proxy.replies import INVALIDATE_CHANNEL, PUSH, decode
from ironkv.proxy.subscription_links import SubscriptionLinks, one_by_one
from ironkv.state.commands.table import Args

_MESSAGE: Final = re.compile(
    rb"[*>][34]\r\n\$\d+\r\n(?:[ps]?message|(?P<prefix>[ps]?)(?P<un>un)?subscribe)\r\n"
)
"""Beginning of a message or of a confirmation. Only a confirmation has the group `prefix`."""


class ClientSubscriptions:
    """Subscriptions of one client of the proxy."""

    __slots__ = ("_confirmations", "_due", "_links", "_names", "_socket", "_state")

    def __init__(self, socket: ClientSocket, state: ConnectionState) -> None:
        self._socket = socket
        self._state = state
        self._names: set[Name] = set()
        """Subscriptions that the leader has confirmed."""
        self._confirmations: list[bytes] = []
        """Confirmations that have arrived for the request in flight."""
        self._due = 0
        """Number of confirmations that are still to come for that request."""
        self._links: SubscriptionLinks | None = None
        """None until the first confirmation, because most clients never subscribe."""

    @property
    def is_active(self) -> bool:
        """Whether the client has any subscription."""
        return bool(self._names)

    @property
    def is_changing(self) -> bool:
        """Whether confirmations wait for the subscription links. The client's next request must wait, too."""
        return self._links is not None and self._links.is_changing

    @property
    def memory(self) -> int:
        """Approximate bytes of the messages that are being held back."""
        if self._links is None:
            return 0
        return self._links.memory

    @property
    def is_for_invalidations(self) -> bool:
        """Whether the client has subscribed to the channel on which RESP2 clients get invalidations."""
        return (b"", INVALIDATE_CHANNEL) in self._names

    def begin(self, args: Args) -> None:
        """Expect the confirmations of a request that changes subscriptions.

        Nothing marks the last confirmation, so the proxy has to know their number in advance.
        """
        if len(args) > 1:
            self._due = len(args) - 1
            return
        # Without names, UNSUBSCRIBE confirms each subscription of its kind, or else sends one null.
        prefix = args[0].lower().removesuffix(b"unsubscribe")
        self._due = max(1, sum(each == prefix for each, _ in self._names))

    def abandon(self) -> None:
        """Expect no further confirmations, because the request has got an error or has lost its link."""
        self._due = 0
        self._confirmations = []

    @property
    def come_as_arrays(self) -> bool:
        """Whether the next array may be a message or a confirmation, as it may for a RESP2 subscriber."""
        return self._state.proto == 2 and bool(self._names or self._due)

    def is_message(self, wire: bytes) -> bool:
        """Return whether `wire` is a message, or a confirmation that the client's request is waiting for."""
        if wire[0] != PUSH and not self.come_as_arrays:
            return False  # an ordinary reply can look the same, for example a list that begins with "message"
        match = _MESSAGE.match(wire)
        return match is not None and (match["prefix"] is None or self._due > 0)

    @staticmethod
    def is_confirmation(wire: bytes) -> bool:
        """Return whether a push confirms a change of subscriptions."""
        match = _MESSAGE.match(wire)
        return match is not None and match["prefix"] is not None

    def on_message(self, wire: bytes) -> bool:
        """Handle what `is_message` has accepted. Return whether it completes the request in flight."""
        match = _MESSAGE.match(wire)
        assert match is not None
        if match["prefix"] is None:  # an invalidation
            self._socket.push(wire)
            return False
        self._confirmations.append(wire)
        self._due -= 1
        if self._due:
            return False
        self._on_confirmed(match["prefix"], is_end=match["un"] is not None)
        return True

    def _on_confirmed(self, prefix: bytes, *, is_end: bool) -> None:
        """Have the subscription links make the change that the leader has just confirmed in full."""
        confirmations = self._confirmations
        self._confirmations = []
        names = [(prefix, decode(confirmation)[1]) for confirmation in confirmations]
        if is_end:
            self._names.difference_update(names)
        else:
            self._names.update(names)
        self._state.note_subscription()
        if self._links is None:
            self._links = SubscriptionLinks(self._socket, self._state)
        self._links.change(names, confirmations, is_end=is_end)

    def restoring_requests(self) -> list[Args]:
        """Return the requests that restore the subscriptions on the next request link."""
        return one_by_one(b"subscribe", sorted(self._names))

    def clear(self) -> None:
        """End all subscriptions without confirmations, after RESET or because the client is gone."""
        self._names.clear()
        if self._links is not None:
            self._links.close()
