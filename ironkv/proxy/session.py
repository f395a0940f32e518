"""Session: numbers the proxy's runs, so that a later leader can say what became of each (decision 32).

The log keeps the replies of a run in one of the session's *slots*, until the next run in that slot.
"""

from __future__ import annotations

from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Final

from ironkv.state.commands.table import Args

SLOTS: Final = 1 << 16
RETRY_S: Final = 1.0
"""Seconds after an attempt to open a session before the next one."""


@dataclass(slots=True)
class Run:
    """Requests in flight that must not simply be sent again."""

    count: int
    """Number of requests, through the last one that may write."""
    session: bytes = b""
    """Empty if the replies are not recorded. Their loss then leaves the outcome unknown."""
    slot: int = 0
    number: int = 0
    answered: int = 0
    """Number of requests whose replies the client has."""

    def header(self, term: int) -> Args:
        numbers = (term, self.slot, self.number, self.count)
        return [b"IRONKV", b"SESSION-RUN", self.session, *(b"%d" % each for each in numbers)]

    def resume(self) -> Args:
        return [b"IRONKV", b"SESSION-RESUME", self.session, b"%d" % self.slot, b"%d" % self.number]


class Session:
    """The one session of a proxy. The first client that writes opens it, because that needs a login."""

    def __init__(self) -> None:
        self.id = b""
        self._opener: object = None
        """Backend that waits for the reply to SESSION-OPEN."""
        self._retry_at = 0.0
        """Time until which clients wait for the opener."""
        self._refused: dict[bytes, float] = {}
        """Time until which the clients of a user do without a session, because the leader has refused one.

        Other users still ask. Otherwise a user that has opened too many would leave all without a session.
        """
        self._free: list[int] = []
        """Heap of the free slots below `_slots`."""
        self._slots = 0
        self._runs = 0

    @property
    def is_opening(self) -> bool:
        return self._opener is not None

    def begin_opening(self, opener: object, user: bytes, now: float) -> bool:
        """Return whether `opener` should send SESSION-OPEN now. It must then report the outcome."""
        if now < max(self._retry_at, self._refused.get(user, 0.0)):
            return False
        self._opener = opener
        self._retry_at = now + RETRY_S
        return True

    def abandon_opening(self, opener: object) -> None:
        """Let another client try at once, if `opener` was the one that tried."""
        if self._opener is opener:
            self._opener = None
            self._retry_at = 0.0

    def refused(self, user: bytes, now: float) -> None:
        self._opener = None
        self._retry_at = 0.0
        self._refused[user] = now + RETRY_S

    def opened(self, id_: bytes) -> None:
        self._opener = None
        if not self.id:
            self.id = id_
            self._free = []
            self._slots = 0

    def expired(self, id_: bytes) -> None:
        if self.id == id_:
            self.id = b""
            self._retry_at = 0.0

    def begin(self, count: int) -> Run:
        """Return a new run. Without a session, it is not recorded."""
        if not self.id or (self._slots == SLOTS and not self._free):
            return Run(count)
        if not self._free:
            self._free.append(self._slots)
            self._slots += 1
        self._runs += 1
        return Run(count, self.id, heappop(self._free), self._runs)

    def end(self, run: Run) -> None:
        """Free the slot of a run whose replies are known, or no longer wanted."""
        if run.session and run.session == self.id:
            heappush(self._free, run.slot)
