"""The proxy's session, which lets it ask a new leader which of its writes have run before a failover.

The proxy sends a client's requests in *request groups*. Each group with writes gets a number and a *lane* in
the session, and the cluster stores the replies of the newest group in each lane. A group occupies its lane
until its replies have arrived. Reusing a lane therefore tells the cluster that the previous replies can be
discarded, so the proxy needs no separate acknowledgements (design/failover.md).
"""

from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Final

import hiredis

from ironkv.state.commands.table import Args

LANES_MAX: Final = 1 << 16
"""Maximum number of lanes that a proxy uses, and so of groups with writes that can be recorded at once."""
RETRY_S: Final = 1.0
"""Seconds after an unanswered or refused attempt to open a session before the next one.

The time doubles with each unanswered attempt. On slow disks, every attempt succeeds in the end, and its
unused session counts against the user's limit for an hour.
"""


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
    has_large_reply: bool = False
    """Whether the replicas may hold a reply until they are told that it has arrived."""

    @property
    def unanswered(self) -> int:
        return self.count - self.answered

    def header(self, term: int) -> bytes:
        """Return the encoded IRONKV SESSION-RUN, which asks the leader to store this group's replies.

        The request names the leader's Raft `term`, and the group is rejected in any other term. Without that,
        a group that sits in the socket of a frozen leader could run when that node is elected again, long
        after the proxy has sent the same requests to another leader.
        """
        words = (b"IRONKV", b"SESSION-RUN", self.session, term, self.lane, self.number, self.count)
        return hiredis.pack_command(words)  # type: ignore[arg-type, no-any-return]

    def request(self, name: bytes) -> Args:
        """Return the subcommand `name` of IRONKV for this group, such as SESSION-RESUME."""
        return [b"IRONKV", name, self.session, b"%d" % self.lane, b"%d" % self.number]


class ProxySession:
    """The session that all clients of the proxy share on one shard.

    Opening a session requires a login, and the proxy has no password of its own. So the first client that
    writes opens the session on its own connection, while other clients' writes wait.
    """

    def __init__(self) -> None:
        self.id = b""
        """Id that the leader has chosen; empty while there is no session."""
        self._opener: object = None
        """Backend that waits for the reply to IRONKV SESSION-OPEN."""
        self._retry_at = 0.0
        """Time at which another backend may try, even if the opener still has no reply."""
        self._wait_s = RETRY_S
        self._refused: dict[bytes, float] = {}
        """User -> time until which its clients write without a session, because the leader has refused one.

        Other users still ask. Otherwise one user that has opened too many sessions would leave all clients
        of the proxy without one.
        """
        self._lanes_used = 0
        """Number of lanes that have ever been used in this session."""
        self._free_lanes: list[int] = []
        """Heap of the used lanes that are free again. Reusing the lowest keeps few replies in the cluster."""
        self._last_number = 0

    # -- opening

    @property
    def is_opening(self) -> bool:
        return self._opener is not None

    def begin_opening(self, opener: object, user: bytes, now: float) -> bool:
        """Return whether `opener`, a client's connection to the leader, should now send IRONKV SESSION-OPEN.

        `user` is the client's ACL user. The result is False if another attempt may still be answered, or if
        the leader has just refused this user a session (`RETRY_S`). After True, the caller must later call
        `opened`, `refused` or `abandon_opening`.
        """
        if now < max(self._retry_at, self._refused.get(user, 0.0)):
            return False
        self._wait_s = 2 * self._wait_s if self.is_opening else RETRY_S
        self._opener = opener
        self._retry_at = now + self._wait_s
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

    def expired(self, id_: bytes) -> None:
        """Forget a session that the cluster no longer has, unless it was replaced already."""
        if self.id == id_:
            self.id = b""
            self._retry_at = 0.0

    # -- request groups

    @property
    def has_open_groups(self) -> bool:
        """Whether any write may have taken effect, and still needs this proxy to answer or return it."""
        return bool(self.id) and len(self._free_lanes) < self._lanes_used

    def begin_group(self, count: int) -> OpenRequestGroup:
        """Start a group of `count` requests. Without a session or a free lane, its replies are not stored."""
        if not self.id:
            return OpenRequestGroup(count)
        if self._free_lanes:
            lane = heappop(self._free_lanes)
        elif self._lanes_used < LANES_MAX:
            lane = self._lanes_used
            self._lanes_used += 1
        else:
            return OpenRequestGroup(count)
        self._last_number += 1
        return OpenRequestGroup(count, self.id, lane, self._last_number)

    def end_group(self, group: OpenRequestGroup) -> None:
        """Free the lane of a group whose replies have arrived, or are no longer wanted."""
        if group.session and group.session == self.id:
            heappush(self._free_lanes, group.lane)
