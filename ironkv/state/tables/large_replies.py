"""Large replies of pops, which each replica holds until their sender has received them.

A session stores replies only up to a size, because every snapshot copies them all (`sessions`). But the reply
to a pop is the only copy of its elements. If a leader failed while it sent a job of 50 MB, the job would be
lost. So each replica also holds such a reply outside the replicated state: no snapshot has it, and applying
an entry never depends on it.

The replica holds the elements themselves, which the pop has just taken from their key. So a pop needs no more
memory than before, and none has to wait for its turn. The sender reports when it has the reply, and the
leader then logs an effect that frees the elements on all replicas.
"""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from ironkv.resp.replies import Reply

LARGE_BYTES: Final = 256 << 10
"""Size from which a reply is held here even if its session stores it, since a session may drop it early."""
GRACE_MS: Final = 60_000
"""Time of the log for which an overdue reply still stays.

After a long outage, the first new entry finds the very replies overdue for which the senders have waited.
"""


@dataclass(slots=True)
class _HeldGroup:
    """The large replies of one request group."""

    number: int
    due_ms: float
    is_overdue: bool = False
    replies: dict[int, tuple[Reply, int]] = field(default_factory=dict)
    """Each reply with its version of RESP, by its position in the request group."""


class LargeReplies:
    """The large replies that one replica holds."""

    __slots__ = ("groups",)

    def __init__(self) -> None:
        self.groups: dict[tuple[bytes, int], _HeldGroup] = {}
        """Request groups by session and lane."""

    def hold(
        self, place: tuple[bytes, int], number: int, replies: dict[int, tuple[Reply, int]], due_ms: int
    ) -> None:
        """Add replies of the newest request group of a lane, until `release` or some time after `due_ms`."""
        self.groups.setdefault(place, _HeldGroup(number, due_ms)).replies.update(replies)

    def of(self, place: tuple[bytes, int], number: int) -> dict[int, tuple[Reply, int]]:
        """Return the held replies of a request group, in the form of `_HeldGroup.replies`."""
        group = self.groups.get(place)
        return group.replies if group is not None and group.number == number else {}

    def release(self, place: tuple[bytes, int], number: float = inf) -> None:
        """Free the replies in a lane, unless they belong to a request group with a higher number."""
        if place in self.groups and self.groups[place].number <= number:
            del self.groups[place]

    def trim(self, stamp_ms: int) -> float:
        """Free the replies that nobody has asked for in time. Return the time of the next such check."""
        for place, group in [*self.groups.items()]:
            if group.due_ms > stamp_ms:
                continue
            if group.is_overdue:
                del self.groups[place]
            group.is_overdue = True
            group.due_ms = stamp_ms + GRACE_MS
        return min((group.due_ms for group in self.groups.values()), default=inf)
