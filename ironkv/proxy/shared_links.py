"""Shared links: connections on which the short requests of many clients go to a leader together.

On a link of its own, each request costs the leader a system call, and each write also a head and a receipt. A
shared link sends a *bundle*: one *part* from each client that is waiting, behind a single head. It has one
bundle in flight, and sends the next as soon as that is answered. So bundles grow with the load, and no
request waits for a bundle to fill.

Three rules keep this safe (docs/decisions/0068-shared-links.md):

    Each request has exactly one reply.   A part has only data commands and whole transactions
                                          (`requests.plan_part`), which the proxy has encoded itself. So
                                          counting the replies tells whose they are.
    A shared link is only a shortcut.     Each client keeps its own link, on which it has logged in, and the
                                          leader refuses a bundle that names a client without one.
    A shared link never recovers.         At the first trouble it ends, and returns each part to its client.
                                          Resuming, repeating and the deadlines are left to the own link.
"""

from __future__ import annotations

import logging
import secrets
from collections import deque
from typing import Final, NamedTuple, Protocol

from ironkv.proxy.backend import Backend
from ironkv.proxy.connection_state import ConnectionState
from ironkv.proxy.core import ProxyCore
from ironkv.proxy.link import encode
from ironkv.proxy.replies import ERROR, PUSH, text_of
from ironkv.proxy.shard import ProxyShard
from ironkv.repetition import BUNDLE_PART
from ironkv.state.commands.table import Args

log = logging.getLogger(__name__)

MEMBERS_MIN: Final = 2
"""Number of clients with the same login from which they share links. One alone would gain nothing."""
PARTS_MAX: Final = 1024
BUNDLE_BYTES: Final = 256 << 10
"""Parts and bytes at which the next bundle is full. Further clients use their own links, and do not wait."""
REOPEN_S: Final = 0.25
"""Minimum seconds between the end of a shared link and the next one."""
REFUSED_S: Final = 10.0
"""The same after the leader has refused to set one up."""


class PartOwner(Protocol):
    """Client of a part. It gets exactly one call of `on_answered` or `on_returned` for that part."""

    @property
    def has_own_link(self) -> bool:
        """Whether the client is still connected, and logged in at the leader."""

    def on_answered(self, wires: list[bytes], *, has_error: bool, took_s: float) -> None:
        """Pass on the replies to all requests of the part. Its bundle was sent `took_s` seconds ago."""

    def on_returned(self, wires: list[bytes], shared: Backend | None, first: int) -> None:
        """Continue on the own link. Only the first requests of the part have replies, which are `wires`.

        `shared` is the backend that has sent the part, at position `first` of a bundle; None if none has.
        """

    def keep_apart(self) -> None:
        """Use the own link for a while, because this client would hold up its neighbours."""

    def close(self) -> None:
        """Close the client's connection."""


class BundlePart(NamedTuple):
    """Consecutive requests of one client."""

    owner: PartOwner
    client_id: int
    size: int
    """Number of requests."""
    wire: bytes


class SharedLink:
    """One shared connection, for reads or for writes. Implements `BackendOwner` and `GroupReceiver`."""

    __slots__ = (
        "_has_error", "_is_due", "_is_recorded", "_pool", "_position", "_proxy", "_replies", "_sent",
        "_sent_at", "_waiting", "_waiting_bytes", "backend", "ended_at", "state",
    )  # fmt: skip

    def __init__(self, pool: LinkPool, *, is_recorded: bool) -> None:
        self._pool = pool
        self._proxy = pool.proxy
        self.state = pool.state
        self._is_recorded = is_recorded
        self.backend = Backend(pool.proxy, pool.shard, self, self)
        self.ended_at: float | None = None
        """Time of `ProxyCore.now` at which the link has ended for good."""

        # The next bundle.
        self._waiting: list[BundlePart] = []
        self._waiting_bytes = 0
        self._is_due = False
        """Whether a call of `_send` is scheduled."""

        # The bundle in flight.
        self._sent: deque[BundlePart] = deque()
        """Parts that lack a reply."""
        self._sent_at = 0.0
        self._position = 0
        """Position in the bundle at which the first of these parts begins."""
        self._replies: list[bytes] = []
        """Replies to that part so far."""
        self._has_error = False
        """Whether one of them is an error."""

    def memory_of(self, owner: PartOwner) -> int:
        """Return the bytes of the replies that are being collected for a client."""
        link = self.backend.link
        if link is None or not self._sent or self._sent[0].owner is not owner:
            return 0
        return link.memory + sum(map(len, self._replies))

    # -- sending

    @property
    def takes_part(self) -> bool:
        """Whether `add` may be called now."""
        is_full = len(self._waiting) >= PARTS_MAX or self._waiting_bytes >= BUNDLE_BYTES
        return not is_full and self._may_send

    @property
    def _may_send(self) -> bool:
        return self.backend.is_restored and (not self._is_recorded or self.backend.shard.session.can_record)

    def add(self, part: BundlePart) -> None:
        """Add a part to the next bundle."""
        self._waiting.append(part)
        self._waiting_bytes += len(part.wire)
        if not (self._sent or self._is_due):
            self._send_soon()

    def _send_soon(self) -> None:
        """Send the next bundle once the event loop has read all clients that are ready now."""
        self._is_due = True
        self._proxy.network.call_later(0, self._send)

    def _send(self) -> None:
        self._is_due = False
        may_send = self._may_send
        parts = []
        for part in self._take_waiting():
            if may_send and part.owner.has_own_link:
                parts.append(part)
            else:
                self._return(part, [], None)
        if not parts:
            return
        _, ids, sizes, wires = zip(*parts, strict=True)
        size = sum(sizes)
        self._sent += parts
        self._sent_at = self._proxy.now
        self._position = 0
        self._proxy.statistics.bundles += 1
        self._proxy.statistics.shared_requests += size
        senders = b"".join(map(BUNDLE_PART.pack, ids, sizes))
        self.backend.send_bundle(senders, b"".join(wires), size, is_recorded=self._is_recorded)

    def _take_waiting(self) -> list[BundlePart]:
        waiting = self._waiting
        self._waiting = []
        self._waiting_bytes = 0
        return waiting

    # -- replies (`GroupReceiver`)

    def on_reply(self, wire: bytes) -> None:
        wires = self._replies
        wires.append(wire)
        if wire[0] == ERROR:
            self._has_error = True
        if len(wires) < self._sent[0].size:
            return
        owner = self._sent.popleft().owner
        has_error = self._has_error
        self._replies = []
        self._has_error = False
        self._position += len(wires)
        self.backend.answered(len(wires))
        if self._waiting and not self._sent:
            self._send_soon()
        try:
            owner.on_answered(wires, has_error=has_error, took_s=self._proxy.now - self._sent_at)
        except Exception:
            _close_failed(owner)

    def takes_parts(self) -> bool:
        return not self._is_recorded  # a write must not be repeated, so its huge reply is collected

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        """Have a read with a huge reply repeated on its own link, which can wait for a slow client."""
        self._sent[0].owner.keep_apart()
        self.close()

    def on_plain_replies(self, data: bytes, count: int) -> None:
        raise AssertionError("the replies to a bundle must be divided")

    def on_kept(self, kept: list[bytes | None]) -> None:
        raise AssertionError("only the clients resume a bundle")

    # -- the link (`BackendOwner`)

    @property
    def is_closing(self) -> bool:
        return self.ended_at is not None

    def restoring_requests(self, backend: Backend) -> list[Args]:
        attach = [b"IRONKV", b"ATTACH", secrets.token_hex(16).encode(), b"NOTICES", b"SHARED"]
        return [*self.state.login(), attach, *self.state.requests([], is_bound=False)]

    def on_restored(self, backend: Backend, wire: bytes) -> None:
        if wire[0] == ERROR:
            self._pool.note_refusal(text_of(wire))
            self.close()
        elif not self.state.login() and wire.split()[-1] != b"1":
            self._pool.note_refusal("the default user has a password now")
            self.close()

    def on_refused(self, error: bytes, refused_s: float) -> None:
        """Do nothing: no request waits for a shared link that is not ready."""

    def on_idle_timeout(self, backend: Backend) -> None:
        """Do nothing: each client has a timeout of its own."""

    def is_push(self, wire: bytes) -> bool:
        return wire[0] == PUSH

    def take_message(self, backend: Backend, wire: bytes) -> bool:
        return wire[0] == PUSH  # a message for all connections reaches each client on its own link

    def on_chunk_end(self, size: int) -> None:
        self._proxy.grew(size)

    def on_link_end(self, backend: Backend, in_flight_s: float) -> None:
        self.close()

    def close(self, last: bytes = b"") -> None:
        """End the link for good, and return all parts to their clients."""
        if self.backend.link is not None:
            self.backend.drop_link()  # this counts the attempt of the bundle in flight, and comes back here
        if self.ended_at is not None:
            return
        self.ended_at = self._proxy.now
        while self._sent:
            part = self._sent.popleft()
            self._return(part, self._replies, self.backend)
            self._replies = []
            self._position += part.size
        for part in self._take_waiting():
            self._return(part, [], None)
        self.backend.close()

    def _return(self, part: BundlePart, wires: list[bytes], sent_by: Backend | None) -> None:
        try:
            part.owner.on_returned(wires, sent_by, self._position)
        except Exception:
            _close_failed(part.owner)


def _close_failed(owner: PartOwner) -> None:
    """Close a client whose code has raised an exception, so that its neighbours still get their replies."""
    log.exception("internal error: closing a client of a shared link")
    owner.close()


class LinkPool:
    """Shared links of the clients with one login, database and protocol at one shard.

    The *members* are the clients that have their own links to that shard. The password is part of the login,
    so no client depends on the password of another one.
    """

    __slots__ = ("_has_new_member", "_key", "_links", "_members", "_refused_at", "proxy", "shard", "state")

    def __init__(self, proxy: ProxyCore, key: tuple[ProxyShard, bytes], state: ConnectionState) -> None:
        self.proxy = proxy
        self.shard = key[0]
        self.state = state
        self._key = key
        self._members = 0
        self._links: dict[bool, SharedLink] = {}
        """Newest link for writes (True) and for reads (False)."""
        self._refused_at: float | None = None
        self._has_new_member = False
        """Whether a client has joined since that refusal. Otherwise the leader would only refuse again."""

    @classmethod
    def join(cls, proxy: ProxyCore, shard: ProxyShard, state: ConnectionState) -> LinkPool:
        """Add a member to the pool for this result of `ConnectionState.for_shared_link`, and return it."""
        key = shard, encode([*state.login(), *state.requests([], is_bound=False)])
        pool = proxy.link_pools.get(key)
        if pool is None:
            pool = cls(proxy, key, state)
            proxy.link_pools[key] = pool
        pool._members += 1
        pool._has_new_member = True
        return pool

    def leave(self) -> None:
        """Remove a member."""
        self._members -= 1
        if not self._members:  # not at once, because closing calls back into the client that is leaving
            self.proxy.network.call_later(0, self._close_if_unused)

    def _close_if_unused(self) -> None:
        if not self._members:
            self.close()

    def close(self) -> None:
        """End the links, and remove the pool."""
        if self.proxy.link_pools.get(self._key) is self:
            del self.proxy.link_pools[self._key]
        for link in self._links.values():
            link.close()
        self._links = {}

    def link_for(self, *, is_recorded: bool) -> SharedLink | None:
        """Return the link that takes a part now. If there is none, return None, and perhaps open one."""
        if self._members < MEMBERS_MIN:
            return None
        link = self._links.get(is_recorded)
        if link is not None and link.takes_part:
            return link
        if self._may_replace(link):
            link = SharedLink(self, is_recorded=is_recorded)
            self._links[is_recorded] = link
            link.backend.connect()
            if link.backend.link is None:  # there is no leader
                link.close()
        return None

    def _may_replace(self, link: SharedLink | None) -> bool:
        now = self.proxy.now
        if self._refused_at is not None and not (
            self._has_new_member and now >= self._refused_at + REFUSED_S
        ):
            return False
        return link is None or (link.ended_at is not None and now >= link.ended_at + REOPEN_S)

    def note_refusal(self, reason: str) -> None:
        """Record that the leader does not set up a shared link, for example after a change of password."""
        log.debug("the leader refuses a shared link: %s", reason)
        self._refused_at = self.proxy.now
        self._has_new_member = False
