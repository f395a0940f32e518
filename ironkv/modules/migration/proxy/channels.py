"""Tracks a client's subscriptions while the proxy relays its requests to Redis during a migration.

The proxy must know when each request has been answered, and pub/sub makes that hard. SUBSCRIBE and its
relatives get one confirmation per channel, and UNSUBSCRIBE without arguments gets one per subscribed channel.
In RESP2, a published message also looks just like a reply to LRANGE, so the proxy must know whether the
client is subscribed.
"""

import re
from collections import defaultdict

from ironkv.proxy.replies import decode
from ironkv.state.commands.table import Args

_is_message = re.compile(rb"\*[34]\r\n\$[78]\r\n[ps]?message\r\n").match
is_confirmation = re.compile(rb"[*>]3\r\n\$\d+\r\n[ps]?(?:un)?subscribe\r\n").match


class SourceChannels:
    """Subscriptions that the source has confirmed. The object is true if there are any."""

    def __init__(self) -> None:
        self._names: defaultdict[bytes, set[bytes]] = defaultdict(set)
        """Channels or patterns, by the command that subscribes to them."""
        self._confirmed = 0
        """Number of confirmations that the request in flight has got."""

    def __bool__(self) -> bool:
        return any(self._names.values())

    def is_message(self, wire: bytes) -> bool:
        """Return whether `wire` is a message for a client that uses RESP2."""
        return bool(self) and _is_message(wire) is not None

    def confirm(self, request: Args, wire: bytes) -> bool:
        """Record a confirmation, and return whether it is the last one for its request."""
        verb, name, _ = decode(wire)
        names = self._names[verb.replace(b"un", b"")]
        if b"un" in verb:
            names.discard(name)
        else:
            names.add(name)
        self._confirmed += 1
        is_last = self._confirmed == len(request) - 1 or (len(request) == 1 and not names)
        if is_last:
            self._confirmed = 0
        return is_last
