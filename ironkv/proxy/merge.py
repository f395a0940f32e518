"""Merge: makes one sequence of messages out of those that several nodes send for the same subscriptions.

Each node sends the messages of an origin in order and without a gap. So a message
is new if it lies behind the last one of its origin, whichever node is first with it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple, TypeAlias

from ironkv.resp.positions import EVENTS, LOG, UNNUMBERED

Name: TypeAlias = tuple[bytes, bytes]
"""A subscription: the prefix of its command, and its channel or pattern."""
Progress: TypeAlias = Mapping[int, int]
"""Number of the last message of each origin."""

_head_of: Final = re.compile(rb">[67]\r\n\$\d\r\n([ps]?)message\r\n\$(\d+)\r\n").match


class Message(NamedTuple):
    """A message from a feed."""

    name: Name
    origin: int
    position: tuple[int, int]
    """Its number and its part."""
    items: bytes
    """Its items for the client, without the last line end."""

    @staticmethod
    def parse(wire: bytes) -> Message | None:
        """Return the message in a push, or None for another push."""
        head = _head_of(wire)
        if head is None:
            return None
        items, origin, number, part = wire[4:].rsplit(b"\r\n:", 3)
        name = wire[head.end() : head.end() + int(head[2])]
        return Message((head[1], name), int(origin), (int(number), int(part)), items)

    def wire(self, proto: int) -> bytes:
        """Return it as a node sends it to an ordinary subscriber."""
        return b"%b%d\r\n%b\r\n" % (
            b">" if proto == 3 else b"*",
            4 if self.name[0] == b"p" else 3,
            self.items,
        )


class Merge:
    """What one client has received."""

    __slots__ = ("_last", "covered", "since")

    def __init__(self) -> None:
        self.since: dict[Name, Progress] = {}
        """Subscriptions that have begun, each with the progress behind which it has."""
        self.covered: dict[int, int] = {}
        """Progress up to which no message is missing."""
        self._last: dict[int, tuple[tuple[int, int], set[Name]]] = {}
        """By origin: the position of its last message, and the subscriptions that have got that one."""

    def cover(self, progress: Progress) -> None:
        """Note that a feed without a gap has come this far."""
        _advance(self.covered, progress)

    def covers(self, progress: Progress) -> bool:
        return all(number <= self.covered.get(origin, 0) for origin, number in progress.items())

    def begin(self, names: Iterable[Name], progress: Iterable[Progress]) -> None:
        """Let subscriptions begin behind the progress of each feed. Of earlier messages, each sends some."""
        since = dict(self.covered)
        for each in progress:
            _advance(since, each)
        self.since.update(dict.fromkeys(names, since))

    def end(self, names: Iterable[Name]) -> None:
        for name in names:
            self.since.pop(name, None)

    def has_seen(self, origin: int) -> bool:
        return origin in self._last

    def admit(self, message: Message) -> bool:
        """Return whether the client must get a message now."""
        name, origin, position, _ = message
        since = self.since.get(name)
        if since is None or origin == UNNUMBERED:  # there is only one feed while such messages occur
            return since is not None
        if position[0] <= since.get(LOG if origin == EVENTS else origin, 0):
            return False
        last = self._last.get(origin)
        if last is None or position > last[0]:
            self._last[origin] = position, {name}
        elif position < last[0] or name in last[1]:
            return False
        else:
            last[1].add(name)
        return True


def _advance(progress: dict[int, int], other: Progress) -> None:
    for origin, number in other.items():
        if number > progress.get(origin, 0):
            progress[origin] = number
