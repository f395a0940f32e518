"""Upstream: gets a client a link to the leader on which its connection is as it was, and replaces that link.

    WAITING     no link: the leader has not confirmed its role since the last link was lost
    PREPARING   the proxy's own requests are in flight: SESSION-RESUME, then ATTACH and the restored state
    READY       the client's requests may be sent

A node that dies and one that closes a client on purpose (CLIENT KILL, `timeout`) look the same. It was on
purpose if that node then answers, on the watch's old connection, that it still leads.
"""

from __future__ import annotations

import secrets
from abc import abstractmethod
from enum import Enum
from typing import Final

from ironkv.commands.table import Args
from ironkv.proxy import replies
from ironkv.proxy.client import Client
from ironkv.proxy.leader import Leader
from ironkv.proxy.link import Link, Receiver, Then
from ironkv.proxy.proxy import Proxy
from ironkv.proxy.replies import ERROR, decode
from ironkv.proxy.session import Run
from ironkv.proxy.state import ConnectionState
from ironkv.proxy.subscriptions import Subscriptions

_TRANSIENT: Final = (b"-LIMITED ", b"-BUSY ")
_NO_TARGET: Final = b"-ERR The client ID you want redirect to"


class Phase(Enum):
    WAITING = 0
    PREPARING = 1
    READY = 2


WAITING: Final = Phase.WAITING
PREPARING: Final = Phase.PREPARING
READY: Final = Phase.READY


class Upstream(Client, Receiver):
    """A client with its link. `connection.Connection` adds the requests."""

    __slots__ = (
        "_after", "_closed_by", "_token", "id", "link", "phase", "run", "state", "subscriptions", "term"
    )  # fmt: skip

    def __init__(self, proxy: Proxy) -> None:
        super().__init__(proxy)
        self.parser.trusted = False
        self.state = ConnectionState()
        self.subscriptions = Subscriptions(self, self.state)
        self.link: Link | None = None
        self.phase = WAITING
        self.term = 0
        """Term of the leader to which the link leads."""
        self.id = 0
        """CLIENT ID, which is the same at every node; 0 until a node has accepted the client."""
        self.run: Run | None = None
        """Requests in flight that may write. After the loss of a link, the leader is asked about them."""
        self._token = secrets.token_hex(16).encode()
        self._after = 0
        """Question of the watch that the leader must have answered before the next link is made."""
        self._closed_by: Leader | None = None
        """Leader that may have closed the last link on purpose."""

    @abstractmethod
    def on_link_end(self) -> None:
        """Note that no more replies will come on the link."""

    @abstractmethod
    def on_resumed(self, run: Run, kept: list[bytes | None] | None) -> None:
        """End a run with the replies that the log has kept; None if its outcome is unknown."""

    # -- a new link

    @property
    def listens(self) -> bool:
        """Whether the client needs a link even while it sends nothing."""
        state = self.state
        return (
            self.is_target
            or state.is_monitor
            or state.tracking is not None
            or self.subscriptions.is_for_invalidations
        )

    def connect(self) -> None:
        watch = self.proxy.leader
        leader = watch.current
        if self.link is not None or self.closing or leader is None or watch.confirmed < self._after:
            return
        if leader is self._closed_by:
            self.close()
            return
        self.link, self.term = Link(self.proxy.network, leader.address, self), leader.term
        if self.run is None:
            self._restore()
        else:
            self.ask([*self.state.login(), self.run.resume()], self._on_kept)

    def ask(self, requests: list[Args], then: Then) -> None:
        """Send the proxy's own requests. Unless the node cannot serve them now, `then` gets the replies."""

        def check(answers: list[bytes]) -> None:
            if any(map(_is_transient, answers)):
                self.drop_link()
            else:
                then(answers)

        assert self.link is not None
        self.phase = PREPARING
        self.link.ask(requests, check)

    def _on_kept(self, answers: list[bytes]) -> None:
        run, (*login, kept) = self.run, answers
        assert run is not None
        if login and login[0][0] == ERROR:
            self.give_up(f"the leader refuses its login: {replies.text_of(login[0])}")
            return
        if kept.startswith(b"-NOSESSION"):
            self.proxy.session.expired(run.session)
        self.proxy.statistics.resumed_runs += 1
        self.on_resumed(run, None if kept[0] == ERROR else decode(kept))
        if not self.closing:
            self._restore()

    def _restore(self) -> None:
        state = self.state
        attach = [b"IRONKV", b"ATTACH", self._token]
        attach += [b"RESUMED"] * bool(self.id) + [b"WATCHING"] * bool(state.watch and not state.watches())
        needed = [attach, *state.login(), *state.settings(), *self.subscriptions.restore()]
        needed += [[b"MULTI"]] if state.transaction else []
        self.ask(needed, self._on_restored)

    def _on_restored(self, answers: list[bytes]) -> None:
        state, is_new = self.state, not self.id
        error = next((each for each in answers if each[0] == ERROR), None)
        if error is not None:
            self._on_refused(error)
            return
        self.proxy.by_id.pop(self.id, None)
        self.id, is_open = decode(answers[0])
        self.proxy.by_id[self.id] = self
        state.is_open = bool(is_open)
        if is_open and not state.is_logged_in:
            state.is_logged_in = self.parser.trusted = True
            if self.proxy.options.protected_mode and not self.is_local:
                self.proxy.statistics.rejected_connections += 1
                self.close(replies.DENIED)
        elif state.is_logged_in and not (is_open or state.login()):
            self.give_up("the default user has a password now")
        elif not is_new:
            self._invalidate_caches()  # again: the kept replies may have been cached since
        if state.queued() and not self.closing:
            # Only now that MULTI has succeeded. Behind a refused MULTI, the commands would run at once.
            self.ask(state.queued(), self._on_queued)
        else:
            self.phase = READY

    def _on_queued(self, answers: list[bytes]) -> None:
        self.phase = READY

    def _on_refused(self, error: bytes) -> None:
        if not self.id:  # such as the node's `maxclients` or protected mode
            self.proxy.statistics.rejected_connections += 1
            self.close(error)
        elif error.startswith(_NO_TARGET) and self._target() is not None:
            self.drop_link()  # until that client has its own link
        else:
            self.give_up(f"the leader does not restore it: {replies.text_of(error)}")

    # -- the end of a link

    def on_lost(self, error: Exception | None) -> None:
        leader = self.proxy.leader.current
        self.drop_link()
        was_closed = error is None or isinstance(error, ConnectionResetError | BrokenPipeError)
        if was_closed and leader is not None and leader.term == self.term:
            self._closed_by = leader
        self.flush()

    def drop_link(self) -> None:
        """End the link. The client continues at a later tick."""
        if self.link is None:
            return
        self.link.abort()
        self.link, self.phase, self._closed_by = None, WAITING, None
        self._after = self.proxy.leader.doubt()
        self.proxy.waiting[self] = None
        if self.partial is not None:
            self.partial.restart()
        self._invalidate_caches()
        self.subscriptions.abandon()
        self.on_link_end()

    def on_close(self) -> None:
        if self.link is not None:
            self.link.abort()
            self.link, self.phase = None, WAITING
        if self.proxy.by_id.get(self.id) is self:
            del self.proxy.by_id[self.id]
        self.end_run()
        self.subscriptions.clear()

    def end_run(self) -> None:
        if self.run is not None:
            self.proxy.session.end(self.run)
            self.run = None

    # -- client-side caching

    def _target(self) -> Client | None:
        """Return the client that receives this one's invalidations, if it is a client of this proxy."""
        tracking = self.state.tracking
        if tracking is None:
            return None
        return self.proxy.by_id.get(tracking.redirect) if tracking.redirect else self

    def note_target(self) -> None:
        if (target := self._target()) is not None and target is not self:
            target.is_target = True

    def _invalidate_caches(self) -> None:
        """Empty the caches for which invalidations may be lost with this client's link."""
        target = self._target()
        if target is self or self.is_target or self.subscriptions.is_for_invalidations:
            self.invalidate()
        if target is None and self.state.tracking is not None:
            self.give_up("the receiver of its invalidations is not a client of this proxy")
        elif target is not None and target is not self:
            target.invalidate()

    def invalidate(self) -> None:
        if self.state.proto == 3 or self.subscriptions.is_for_invalidations:
            self.push(replies.invalidate_all(self.state.proto))
            self.flush()


def _is_transient(wire: bytes) -> bool:
    """Return whether the proxy should repeat its own request. An unused session ends by itself."""
    return replies.is_not_served(wire) or replies.is_unknown(wire) or wire.startswith(_TRANSIENT)
