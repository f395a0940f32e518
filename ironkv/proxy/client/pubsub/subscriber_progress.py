"""Remembers how far one subscriber has come, so that a new link neither skips nor repeats a message.

Each message on a subscription link carries a *position*, which is the same on every node (`resp.positions`).
The position names the message's *origin* (the Raft log, or the node process on which it was published), and
its number within that origin. A node sends the messages of an origin in order and without gaps. So the proxy
only has to remember the subscriber's *progress*, which is one number for each origin.
"""

import re
from math import ceil
from typing import Final, NamedTuple

from msgspec import Struct

from ironkv.resp.positions import BEGUN, LOG, numbered_by
from ironkv.state.commands.table import Args

type Name = tuple[bytes, bytes]
"""One subscription: (prefix of its command, which is empty, `p` or `s`; channel or pattern)."""

_match_head: Final = re.compile(rb">[67]\r\n\$\d\r\n([ps]?)message\r\n\$(\d+)\r\n").match
"""Matches a message up to its channel or pattern. The groups are the prefix and the length of that name."""
_ARRAY_HEADER_BYTES: Final = len(b">6\r\n")


class LinkMessage(NamedTuple):
    """Published message as it arrives on a subscription link."""

    name: Name
    """Subscription for which the node has sent it."""
    origin: int
    position: tuple[int, int]
    """(number, part) within the origin."""
    items: bytes
    """Encoded items that the client gets, without the final line end."""

    @staticmethod
    def parse(wire: bytes) -> LinkMessage | None:
        """Return the message in one whole reply, or None if the reply is something else."""
        head = _match_head(wire)
        if head is None:
            return None
        prefix, name_length = head.groups()
        name = wire[head.end() : head.end() + int(name_length)]
        # The position is the last three items. Searching from the end never looks into the message's text.
        items, origin, number, part = wire[_ARRAY_HEADER_BYTES:].rsplit(b"\r\n:", 3)
        return LinkMessage((prefix, name), int(origin), (int(number), int(part)), items)

    def wire(self, proto: int) -> bytes:
        """Return the message as a node would send it to an ordinary subscriber with this protocol version."""
        type_byte = b">" if proto == 3 else b"*"
        count = 4 if self.name[0] == b"p" else 3
        return b"%b%d\r\n%b\r\n" % (type_byte, count, self.items)


class SubscriberProgress(Struct):
    """Record of which messages one client has received from one shard. It is part of a `PassedClient`."""

    _began_at: float
    """Time of `ProxyNetwork.now` before which the client had no subscription.

    `ProxyCore.now` would not do: it leaves out the pauses of the proxy, during which messages do age.
    """
    _numbers: dict[int, int] = {}
    """Origin -> number up to which the client has all its messages."""
    _last: dict[int, tuple[tuple[int, int], set[Name]]] = {}
    """Origin -> (position of the last message passed on, subscriptions for which it was passed on)."""
    _cluster_id: bytes = b""
    """Id of the cluster whose log the numbers refer to."""
    _letters: bytes = b""
    """The value of notify-keyspace-events at the node that has last served the client."""

    @property
    def log_index(self) -> int:
        """Index of the log entry up to which the client has all its messages."""
        return self._numbers.get(LOG, 0)

    def admit(self, message: LinkMessage) -> bool:
        """Return whether a message is new to the client. If so, the caller must pass it on."""
        name, origin, position, _ = message
        counter = numbered_by(origin)
        if position[0] <= self._numbers.get(counter, 0):
            return False
        # Further messages with this number may follow, so a new link must begin with this number again.
        self._numbers[counter] = position[0] - 1
        last = self._last.get(origin)
        if last is None or position > last[0]:
            self._last[origin] = (position, {name})
            return True
        # A message that matches several subscriptions arrives once for each, always with the same position.
        last_position, served = last
        if position < last_position or name in served:
            return False
        served.add(name)
        return True

    def advance(self, cluster_id: bytes, letters: bytes, rows: list[list[int]]) -> None:
        """Adopt the progress of a node that has sent all the client's messages (`PROGRESS_HEAD`)."""
        self._cluster_id = cluster_id
        self._letters = letters
        for origin, number, _ in rows:
            self._advance_to(origin, number)

    def skip_old_origins(self, rows: list[list[int]], now: float) -> None:
        """Adopt a new leader's progress for the origins that have been silent since the client subscribed.

        Suppose that a node crashed before the client subscribed, and its last message has reached only the
        new leader. The client must neither get that message, nor be disconnected if it is no longer kept.
        """
        subscribed_ms = ceil(1000 * (now - self._began_at))
        for origin, number, age_ms in rows:
            if age_ms > subscribed_ms:
                self._advance_to(origin, number)

    def _advance_to(self, origin: int, number: int) -> None:
        if number > self._numbers.get(origin, 0):
            self._numbers[origin] = number

    def resume_request(self) -> Args:
        """Return the request for the messages that the client lacks."""
        begun = [index for origin, ((index, _), _) in self._last.items() if numbered_by(origin) == LOG]
        pairs = [*self._numbers.items(), (BEGUN, max(begun, default=0))]
        numbers = [b"%d" % each for pair in pairs for each in pair]
        return [b"IRONKV", b"FEED-FROM", self._cluster_id, self._letters, *numbers]
