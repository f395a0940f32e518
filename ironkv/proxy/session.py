"""Session: gives each request group an identity, so that a later leader can say what became of the group.

A session has many *lanes*, and each open group occupies one. The cluster keeps the replies of the newest
group in each lane. Using a lane again therefore tells the cluster that the previous replies have arrived, and
the proxy needs no separate acknowledgements (docs/decisions/0032-sessions.md).
"""

from __future__ import annotations

from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Final

from ironkv.state.commands.table import Args

LANES_MAX: Final = 1 << 16
"""Maximum number of lanes that a proxy uses, and so of groups with writes that can be recorded at once."""
RETRY_S: Final = 1.0
"""Seconds after an unanswered or refused attempt to open a session before the next one."""


@dataclass(slots=True)
class OpenRequestGroup:
    """Request group that was sent, and that must not simply be sent again."""

    count: int
    """Number of requests, up to and including the last one that may write. Later reads can be repeated."""
    session: bytes = b""
    """Id of the session; empty if no node keeps the replies, so that their loss means UNKNOWN."""
    lane: int = 0
    number: int = 0
    """Number of the group within the session. Later groups have higher numbers."""
    answered: int = 0
    """Number of requests whose replies the client already has."""
    first: int | None = None
    """If these requests are one client's part of a bundle: the position of the first one in that bundle."""

    @property
    def unanswered(self) -> int:
        return self.count - self.answered

    def count_replies(self, replies: int) -> bool:
        """Record that the client has got further replies. Return whether the group is now complete."""
        self.answered += replies
        return self.answered >= self.count

    def header(self, term: int) -> Args:
        """Return the request that precedes the group, and makes the leader of `term` keep its replies.

        Every other term refuses the group. Otherwise a copy that waits in the socket of a frozen leader could
        run when that node leads again, long after the proxy has sent the same requests elsewhere.
        """
        numbers = (term, self.lane, self.number, self.count)
        return [b"IRONKV", b"SESSION-RUN", self.session, *(b"%d" % each for each in numbers)]

    def resume_request(self, *, is_ranged: bool) -> Args:
        """Return the request that ends the group for good, and whose reply lists the kept replies.

        With `is_ranged`, a part asks only for its own replies. Otherwise a large reply would be sent once for
        each client of its bundle.
        """
        numbers = [self.lane, self.number]
        if is_ranged and self.first is not None:
            numbers += [self.first, self.count]
        return [b"IRONKV", b"SESSION-RESUME", self.session, *(b"%d" % each for each in numbers)]

    def unanswered_in(self, kept: list[bytes | None], *, is_ranged: bool) -> list[bytes | None]:
        """Return the replies that the client lacks, given the answer to `resume_request`."""
        if not is_ranged and self.first is not None:
            kept = kept[self.first : self.first + self.count]
        return kept[self.answered :]


class ProxySession:
    """Session that all clients of a proxy share.

    Opening a session needs a login, and the proxy has no password of its own. So the first client that writes
    opens the session on its link, while other writers wait.
    """

    def __init__(self) -> None:
        self.id = b""
        """Id that the leader has chosen; empty while there is no session."""
        self._opener: object = None
        """Backend that waits for the reply to IRONKV SESSION-OPEN."""
        self._retry_at = 0.0
        """Time at which another backend may try, even if the opener still has no reply."""
        self._refused: dict[bytes, float] = {}
        """User -> time until which its clients write without a session, because the leader has refused one.

        Other users still ask. Otherwise one user that has opened too many sessions would leave all clients
        of the proxy without one.
        """
        self._lanes_used = 0
        """Number of lanes that have ever been used in this session."""
        self._free_lanes: list[int] = []
        """Heap of the used lanes that are free again. Reusing the lowest keeps few replies in the cluster."""
        self._open_parts: dict[int, int] = {}
        """Number of open groups in a lane beyond the first, for each lane whose bundle has been divided."""
        self._last_number = 0

    # -- opening

    @property
    def is_opening(self) -> bool:
        return self._opener is not None

    def begin_opening(self, opener: object, user: bytes, now: float) -> bool:
        """Return whether `opener` should send IRONKV SESSION-OPEN now, as `user`.

        If so, it must later call `opened`, `refused` or `abandon_opening`.
        """
        if now < max(self._retry_at, self._refused.get(user, 0.0)):
            return False
        self._opener = opener
        self._retry_at = now + RETRY_S
        return True

    def abandon_opening(self, opener: object) -> None:
        """Let another backend try at once, if `opener` is the one that was trying."""
        if self._opener is opener:
            self._stop_opening()

    def refused(self, user: bytes, now: float) -> None:
        """Record that the leader has refused to open a session for this user."""
        self._stop_opening()
        self._refused[user] = now + RETRY_S

    def _stop_opening(self) -> None:
        self._opener = None
        self._retry_at = 0.0

    def opened(self, id_: bytes) -> None:
        """Use a new session, unless another backend was faster. An unused session expires by itself."""
        self._opener = None
        if not self.id:
            self.id = id_
            self._free_lanes = []
            self._lanes_used = 0
            self._open_parts = {}

    def expired(self, id_: bytes) -> None:
        """Forget a session that the cluster no longer has, unless it was replaced already."""
        if self.id == id_:
            self.id = b""
            self._retry_at = 0.0

    # -- request groups

    @property
    def can_record(self) -> bool:
        """Whether there is a session with a free lane."""
        return bool(self.id) and (bool(self._free_lanes) or self._lanes_used < LANES_MAX)

    def begin_group(self, count: int) -> OpenRequestGroup:
        """Return a new group of `count` requests. Without a session or a free lane, it is not recorded."""
        if not self.can_record:
            return OpenRequestGroup(count)
        if self._free_lanes:
            lane = heappop(self._free_lanes)
        else:
            lane = self._lanes_used
            self._lanes_used += 1
        self._last_number += 1
        return OpenRequestGroup(count, self.id, lane, self._last_number)

    def begin_part(self, bundle: OpenRequestGroup, first: int, count: int) -> OpenRequestGroup:
        """Return an open group for some requests of an open bundle.

        The lane stays occupied until the bundle and all such parts have ended. A new group in that lane would
        replace the replies for which a slower client has yet to ask.
        """
        if bundle.session == self.id:
            self._open_parts[bundle.lane] = self._open_parts.get(bundle.lane, 0) + 1
        return OpenRequestGroup(count, bundle.session, bundle.lane, bundle.number, first=first)

    def end_group(self, group: OpenRequestGroup) -> None:
        """Free the lane of a group whose replies have arrived, or are no longer wanted."""
        if not group.session or group.session != self.id:
            return
        others = self._open_parts.pop(group.lane, 0)
        if others > 1:
            self._open_parts[group.lane] = others - 1
        elif not others:
            heappush(self._free_lanes, group.lane)
