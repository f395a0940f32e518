"""Removes the duplicates from the pub/sub messages that the proxy receives from two nodes for one client.

Each message carries a *position*, which is the same on every node (`resp.positions`). The position names the
message's *origin* (the node process on which it was published, or the Raft log), and its sequence number
within that origin. A node's *progress* is the last such number that it has for each origin.

Each node sends the messages of an origin in order and without gaps (`features.pubsub.subscription_links`). So
the proxy need not remember all messages that it has seen. A message is new if its position is higher than the
last one that was passed on for its origin, whichever node sends it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, TypeAlias

from ironkv.resp.positions import EVENTS, LOG

Name: TypeAlias = tuple[bytes, bytes]
"""One subscription: (prefix of its command, which is empty, `p` or `s`; channel or pattern)."""
Progress: TypeAlias = Mapping[int, int]
"""Origin -> number of its last message."""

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


class MessageMerge:
    """Record of which messages one client has received."""

    __slots__ = ("_last", "covered", "since")

    def __init__(self) -> None:
        self.since: dict[Name, Progress] = {}
        """Subscriptions that are in effect, each with the progress after which it gets messages."""
        self.covered: dict[int, int] = {}
        """Progress up to which the client has missed no message."""
        self._last: dict[int, tuple[tuple[int, int], set[Name]]] = {}
        """Origin -> (position of the last message passed on, subscriptions for which it was passed on)."""

    def cover(self, progress: Progress) -> None:
        """Record that a trusted link has delivered all messages up to this progress."""
        _advance(self.covered, progress)

    def covers(self, progress: Progress) -> bool:
        """Return whether trusted links have delivered all messages up to this progress."""
        return all(number <= self.covered.get(origin, 0) for origin, number in progress.items())

    def begin(self, names: Iterable[Name], progress_of_links: Iterable[Progress]) -> None:
        """Start passing on the messages for the subscriptions `names`, from a point that all nodes cover.

        `progress_of_links` has each node's progress at the moment when the proxy subscribed there. Only
        messages after the highest progress are passed on. For example, node A was at message 5, and node B at
        message 8, so the client's first message is 9. If the client got message 6 from A, and A then crashed,
        the client would miss 7 and 8, which B never sends.
        """
        since = dict(self.covered)
        for progress in progress_of_links:
            _advance(since, progress)
        self.since.update(dict.fromkeys(names, since))

    def end(self, names: Iterable[Name]) -> None:
        """Admit no further messages for these subscriptions."""
        for name in names:
            self.since.pop(name, None)

    def has_seen(self, origin: int) -> bool:
        """Return whether the client has received any message of this origin."""
        return origin in self._last

    def admit(self, message: LinkMessage) -> bool:
        """Return whether a message is new to the client. If so, the caller must pass it on."""
        name, origin, position, _ = message
        since = self.since.get(name)
        if since is None:
            return False
        # Keyspace notifications are numbered by the log's entries, and have no progress of their own.
        numbered_by = LOG if origin == EVENTS else origin
        if position[0] <= since.get(numbered_by, 0):
            return False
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


def _advance(progress: dict[int, int], other: Progress) -> None:
    """Raise each number in `progress` to that in `other`."""
    for origin, number in other.items():
        if number > progress.get(origin, 0):
            progress[origin] = number
