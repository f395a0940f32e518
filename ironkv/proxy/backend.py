"""Backend: one client's link to the leader of a shard, and the run that is open on that link.

A backend replaces its link whenever the leader changes. A new link goes through three stages:

    resuming    If a run was open on the old link, the leader says which of its requests have taken effect.
    restoring   The leader makes the new connection what the old one was: the same user, database and so on.
    ready       The client's requests may be sent, one run at a time.

The proxy's own requests go out one at a time, so none depends on an earlier one that was refused. After a
refusal that may pass, such as a rate limit, the backend tries again. The client's deadline ends this.

A node that dies and a node that closes a client on purpose (CLIENT KILL, `timeout`) look the same. It was on
purpose if that node then answers, on the leader watch's old connection, that it still leads.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from ironkv.proxy import replies
from ironkv.proxy.attempts import Attempts
from ironkv.proxy.leader import Leader
from ironkv.proxy.link import Link, Receiver, Then, encode
from ironkv.proxy.proxy import Proxy
from ironkv.proxy.replies import ERROR, OK, decode
from ironkv.proxy.restoring import NO_ROOM, NOT_NOW, is_passing, needs_login_first, restore_request
from ironkv.proxy.session import Run
from ironkv.proxy.shard import ProxyShard
from ironkv.proxy.splitter import Splitter
from ironkv.proxy.state import ConnectionState
from ironkv.repetition import BLOCKED_NOTICE, NO_TERMS, NOT_REPEATED, is_exhausted
from ironkv.state.commands.table import Args

HARMLESS_BYTES: Final = 64 << 10
"""Size up to which a connection's state is restored at any number of leaders.

A leader has accepted each part of the state before. But a long transaction now arrives as one request, which
may stall one leader after the other (`ironkv.repetition`).
"""
GRACE_S: Final = 1.0
"""Seconds in which a former leader may still answer requests that no other node could."""
PAUSE_FIRST_S: Final = 0.01
PAUSE_MAX_S: Final = 0.25
"""Seconds between two attempts of a refused request of the proxy. The pause doubles up to the maximum."""


class BackendOwner(Protocol):
    """The client of a backend. It holds the requests, and learns here what becomes of them."""

    state: ConnectionState

    def restoring_requests(self) -> list[Args]:
        """Return the requests that give a new link the connection's state."""

    def on_restored(self, wire: bytes) -> None:
        """Handle the reply to IRONKV RESTORE, unless it is a refusal that may pass."""

    def on_refused(self, error: bytes, refused_s: float) -> None:
        """Note a refusal that may pass. The leader has been refusing for `refused_s` seconds."""

    def is_push(self, wire: bytes) -> bool:
        """Return whether this is a message, and so no reply to a request of the proxy itself."""

    def take_message(self, wire: bytes) -> bool:
        """Handle a message or the confirmation of a subscription. Return False if `wire` is neither."""

    def on_reply(self, wire: bytes) -> None:
        """Handle the reply to the first request in flight."""

    def on_plain_replies(self, data: bytes, count: int) -> None:
        """Handle the replies to the first `count` requests of a plain run, without looking at them."""

    def takes_parts(self) -> bool:
        """Return whether the reply to the first request in flight may come in parts."""

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        """Handle a part of a large reply."""

    def on_chunk_end(self, size: int) -> None:
        """Continue after all replies of a chunk of `size` bytes."""

    def on_link_end(self, in_flight_s: float) -> None:
        """Note that no more replies will come. Requests were in flight for `in_flight_s`, or 0 if none."""

    def on_kept(self, kept: list[bytes | None]) -> None:
        """Answer the first requests, which must not be sent again. None stands for an unknown outcome."""

    def close(self, last: bytes = b"") -> None:
        """Close the connection, as the node has done."""


class Backend(Receiver):
    """One client's way to the leader of a shard."""

    __slots__ = (
        "_after", "_awaits_header", "_closed_by", "_is_plain", "_is_restored", "_is_running", "_owner",
        "_pause_s", "_proxy", "_refused_at", "_restore_tried_in", "_retry_at", "_run", "_sent_at", "_shard",
        "_term", "attempts", "in_flight", "is_ready", "link", "refusal",
    )  # fmt: skip

    def __init__(self, proxy: Proxy, shard: ProxyShard, owner: BackendOwner) -> None:
        self._proxy = proxy
        self._shard = shard
        self._owner = owner
        self.link: Link | None = None
        self.is_ready = False
        """Whether there is a link on which none of the proxy's own requests is in flight."""
        self.in_flight = 0
        """Number of the client's requests that were sent on this link and have no reply yet."""
        self.attempts: Attempts | None = None
        """Attempts of the client's open requests on earlier links; None if they have had none."""
        self._term = 0
        """Term of the leader to which the link leads."""
        self._run: Run | None = None
        """Requests that may write. The run outlives its link, because the next leader is asked about it."""
        self._awaits_header = False
        """Whether the next reply is that to the run's SESSION-RUN."""
        self._is_plain = False
        """Whether the replies to the requests in flight may pass unseen."""
        self._is_running = False
        """Whether the leader may be running these requests. It has neither refused nor blocked them."""
        self._sent_at = 0.0
        self._after = 0
        """Question of the leader watch that the leader must have answered before the next link is made."""
        self._closed_by: Leader | None = None
        """Leader that may have closed the last link on purpose."""
        self._is_restored = False
        """Whether the link has the connection's state."""
        self._restore_tried_in = NO_TERMS
        """Terms in which a leader has got a large request to restore that state, and has not answered."""
        self.refusal = b""
        """Error with which the leader has last refused a request of the proxy; empty once it has accepted."""
        self._refused_at = 0.0
        """Time of the first of the present refusals."""
        self._pause_s = 0.0
        self._retry_at = 0.0
        """Time before which no new link is made, after a refusal."""

    @property
    def term(self) -> int:
        """Term of the leader to which the link leads."""
        return self._term

    # -- a new link

    def connect(self) -> None:
        """Make a link, unless there is one or the leader has not confirmed its role since the last one."""
        watch = self._shard.leader
        leader = watch.current
        if self.link is not None or leader is None or watch.confirmed < self._after:
            return
        if self._proxy.now < self._retry_at:
            return
        if leader is self._closed_by:
            self._owner.close()
            return
        self.link = Link(self._proxy.network, leader.address, self)
        self._term = leader.term
        if self._run is None:
            self._restore()
        else:
            self._log_in(self._resume)

    def _log_in(self, then: Callable[[], None]) -> None:
        """Make the link the client's user, and nothing more."""

        def check(wire: bytes) -> None:
            if wire[0] == ERROR:
                self._owner.on_restored(wire)
            else:
                then()

        if login := self._owner.state.login():
            self.ask(restore_request(login), check)
        else:
            then()

    def _resume(self) -> None:
        """Ask what has become of the open run. This comes first, because its replies may change the state."""
        assert self._run is not None
        self.ask(self._run.resume(), self._on_resumed)

    def _on_resumed(self, wire: bytes) -> None:
        run = self._run
        assert run is not None
        if wire.startswith(NO_ROOM):
            self.try_again(wire)
            return
        if wire.startswith(b"-NOSESSION"):
            self._shard.session.expired(run.session)
        self._proxy.statistics.resumed_runs += 1
        if wire[0] == ERROR:
            self.abandon_run()
        else:
            self._owner.on_kept(decode(wire)[run.answered :])
            self._end_run()
        if self.link is not None:
            self._restore()

    def _restore(self) -> None:
        request = restore_request(self._owner.restoring_requests())
        if sum(map(len, request)) > HARMLESS_BYTES:
            if is_exhausted(self._restore_tried_in, self._term, self._shard.leader.transferred_terms()):
                self._owner.on_restored(NOT_REPEATED.wire)
                return
            self._restore_tried_in |= {self._term}
        if needs_login_first(request):
            self._log_in(lambda: self.ask(request, self._on_restored))
        else:
            self.ask(request, self._on_restored)

    def _on_restored(self, wire: bytes) -> None:
        self._restore_tried_in = NO_TERMS
        if wire.startswith(NO_ROOM):
            self.try_again(wire)
            return
        if wire[0] != ERROR:
            self._is_restored = True
            self._forget_refusals()
        self._owner.on_restored(wire)

    # -- the proxy's own requests

    def ask(self, request: Args, then: Then) -> None:
        """Send a request of the proxy itself. `then` gets its reply, unless that is a refusal that may pass.

        If the link ends first, `then` is not called. The next link begins again from the client's state.
        """
        link = self.link
        assert link is not None

        def send() -> None:
            if self.link is link:
                link.ask(request, check)

        def check(wire: bytes) -> None:
            if wire.startswith(NOT_NOW):
                # A new link would need further requests, which a tight limit might never allow in a row.
                self._note_refusal(wire)
                self._proxy.network.call_later(self._pause_s, send)
            elif is_passing(wire):
                self.try_again(wire)
            else:
                if self._is_restored:
                    self._forget_refusals()
                self.is_ready = True
                then(wire)

        self.is_ready = False
        send()

    def ask_for_first(self, request: Args, then: Then) -> None:
        """Call `ask` with a request that is made from the client's first one, and counts as its attempt."""

        def answered(wire: bytes) -> None:
            self._excuse_first()
            then(wire)

        self._count_attempt(1)
        self.ask(request, answered)

    def try_again(self, refusal: bytes) -> None:
        """End the link after a refusal that may pass, and make the next one after a pause."""
        self.drop_link()
        self._note_refusal(refusal)

    def _note_refusal(self, refusal: bytes) -> None:
        now = self._proxy.now
        if not self.refusal:
            self._refused_at = now
        self.refusal = refusal
        self._lengthen_pause()
        self._owner.on_refused(refusal, now - self._refused_at)

    def _lengthen_pause(self) -> None:
        self._pause_s = min(2 * self._pause_s or PAUSE_FIRST_S, PAUSE_MAX_S)
        self._retry_at = self._proxy.now + self._pause_s

    def _forget_refusals(self) -> None:
        self.refusal = b""
        self._pause_s = 0.0
        self._retry_at = 0.0

    # -- runs

    def has_session(self) -> bool:
        """Return whether a run with writes may be sent. If not, try to open the session, and ask again later.

        When the leader has refused a session, runs are sent without one for a while.
        """
        session = self._shard.session
        if session.id:
            return True
        if session.begin_opening(self, self._owner.state.user, self._proxy.now):
            self.ask([b"IRONKV", b"SESSION-OPEN"], self._on_session)
        return not session.is_opening

    def _on_session(self, wire: bytes) -> None:
        proxy = self._proxy
        session = self._shard.session
        if wire.startswith(b"-NOAUTH"):
            self._owner.state.log_out()
            session.abandon_opening(self)
        elif wire[0] == ERROR:
            session.refused(self._owner.state.user, proxy.now)
        else:
            session.opened(decode(wire))
        proxy.network.call_later(0, proxy.wake)

    def send(self, wire: bytes, size: int, *, is_plain: bool) -> None:
        """Send `size` requests that may simply be sent again."""
        assert self.link is not None
        self.in_flight = size
        self._is_plain = is_plain
        self._is_running = True
        self._sent_at = self._proxy.now
        self.link.write(wire)

    def send_recorded(self, wire: bytes, size: int, recorded: int, *, is_plain: bool) -> None:
        """Send `size` requests, and have the log keep the replies to the first `recorded` ones."""
        run = self._run = self._shard.session.begin(recorded)
        if run.session:
            wire = encode([run.header(self._term)]) + wire
            self._awaits_header = True
        self.send(wire, size, is_plain=is_plain)

    def send_once(self, wire: bytes, size: int, unrepeatable: int, *, is_plain: bool) -> None:
        """Send `size` requests. If the link is lost, the first `unrepeatable` have an unknown outcome."""
        self._run = Run(unrepeatable)
        self.send(wire, size, is_plain=is_plain)

    def answered(self, count: int) -> None:
        """Note that the client has the replies to its first `count` requests, from whichever source."""
        if self.in_flight:
            self.in_flight -= count
        if self.attempts is not None:
            self.attempts.remove(count)
            if not self.attempts:
                self.attempts = None
        run = self._run
        if run is not None:
            run.answered += count
            if run.answered >= run.count:
                self._end_run()

    def _count_attempt(self, count: int) -> None:
        """Note that the present leader has had the client's first `count` requests without answering."""
        self.attempts = self.attempts or Attempts()
        self.attempts.add(count, self._term)

    def _excuse_first(self) -> None:
        if self.attempts is not None:
            self.attempts.excuse_first(self._term)
            if not self.attempts:
                self.attempts = None

    def abandon_run(self) -> None:
        """Report an unknown outcome for each request of the open run that has no reply yet."""
        if self._run is not None:
            self._owner.on_kept([None] * (self._run.count - self._run.answered))
            self._end_run()

    def _end_run(self) -> None:
        if self._run is not None:
            self._shard.session.end(self._run)
            self._run = None

    # -- replies (link.Receiver)

    def is_push(self, wire: bytes) -> bool:
        return self._owner.is_push(wire)

    def on_whole(self, data: bytes, splitter: Splitter) -> bool:
        if not (self._is_plain and self.in_flight):
            return False
        if self._awaits_header:
            if not data.startswith(OK) or data == OK:
                return False
            data = data[len(OK) :]
        count = splitter.count(data)
        if not count:
            return False
        self._awaits_header = False
        self._owner.on_plain_replies(data, count)
        return True

    def on_reply(self, wire: bytes) -> None:
        if wire == BLOCKED_NOTICE:
            self._is_running = False
            self._excuse_first()
            return
        if self._owner.take_message(wire):
            return
        if self._awaits_header:
            self._on_header(wire)
        elif not self.in_flight:  # the node says why it closes the connection
            self._owner.close(wire)
        elif wire[0] == ERROR and self._may_repeat(wire):
            self.drop_link()
        else:
            self._owner.on_reply(wire)

    def _on_header(self, wire: bytes) -> None:
        run = self._run
        assert run is not None
        self._awaits_header = False
        if wire.startswith(b"-NOAUTH"):  # the requests fail by themselves
            self._owner.state.log_out()
            self._end_run()
        elif wire != OK:  # nothing of the run was executed
            self._is_running = False
            if wire.startswith(b"-NOSESSION"):
                self._shard.session.expired(run.session)
            self._end_run()
            self.try_again(wire)

    def _may_repeat(self, error: bytes) -> bool:
        """Return whether an error only says that the first request needs another leader."""
        run = self._run
        if run is not None and run.session:
            return replies.is_not_served(error) or replies.is_unknown(error)
        if not replies.is_not_served(error):
            return False
        if run is not None and run.count - run.answered > 1:  # a later write may have taken effect
            return False
        self._end_run()
        return True

    def takes_parts(self) -> bool:
        return bool(self.in_flight) and self._owner.takes_parts()

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        self._owner.on_part(data, is_last=is_last)

    def on_chunk_end(self, size: int) -> None:
        self._owner.on_chunk_end(size)

    # -- the end of a link

    def on_term(self, term: int) -> None:
        """Leave a former leader. The term is 0 if there has been no leader for too long."""
        self._forget_refusals()
        link = self.link
        if link is None or term == self._term:
            return
        if term and self._run is not None and not self._run.session:
            self._proxy.network.call_later(GRACE_S, lambda: self._leave(link))
        else:
            self._leave(link)

    def _leave(self, link: Link) -> None:
        if self.link is link:
            self.drop_link()

    def on_lost(self, error: Exception | None) -> None:
        leader = self._shard.leader.current
        was_closed = error is None or isinstance(error, ConnectionResetError | BrokenPipeError)
        # Before the link is restored, its end is a refusal whose text may be lost, as with `maxclients`.
        is_refusal = not self._is_restored
        self.drop_link()
        if is_refusal:
            self._lengthen_pause()
        elif was_closed and leader is not None and leader.term == self._term:
            self._closed_by = leader

    def drop_link(self) -> None:
        """End the link. The open run stays, so that the next link can resume it."""
        if self.link is None:
            return
        in_flight_s = self._proxy.now - self._sent_at if self.in_flight else 0.0
        if self.in_flight and self._is_running:
            self._count_attempt(self.in_flight)
        self._abort_link()
        self._closed_by = None
        self._after = self._shard.leader.doubt()
        self._owner.on_link_end(in_flight_s)
        if self._run is not None and not self._run.session:
            self.abandon_run()

    def close(self) -> None:
        """End the link and the run, because the client is gone."""
        self._abort_link()
        self._end_run()

    def _abort_link(self) -> None:
        if self.link is not None:
            self.link.abort()
        self.link = None
        self.is_ready = False
        self._is_restored = False
        self.in_flight = 0
        self._awaits_header = False
        self._shard.session.abandon_opening(self)
