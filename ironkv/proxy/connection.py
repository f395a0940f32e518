"""Connection: sends a client's requests to the leader in runs, and passes the replies on.

A request stays in the queue until its reply is passed on. When a link is lost, the queue thus holds exactly
the open requests. Those of a recorded run that have taken effect get the replies that the log has kept, and
all others are sent again. Only a write whose outcome no node knows gets UNKNOWN.
"""

from __future__ import annotations

import re
from collections import deque
from itertools import islice
from typing import Final

from ironkv.commands.table import Args, Command
from ironkv.proxy import replies
from ironkv.proxy.link import encode
from ironkv.proxy.proxy import Proxy
from ironkv.proxy.replies import ERROR, OK, UNKNOWN, decode
from ironkv.proxy.requests import (
    INVALID,
    PLAIN,
    READS,
    WRITES,
    Way,
    command_of,
    extent,
    last_entries_request,
    with_last_ids,
    with_less_time,
)
from ironkv.proxy.session import RETRY_S, Run
from ironkv.proxy.splitter import Splitter
from ironkv.proxy.upstream import READY, Upstream
from ironkv.resp.parser import SINGLE

SETTLED_S: Final = 1.0
"""Seconds after which a link counts as good, even if its blocked client has had no reply on it."""
GRACE_S: Final = 1.0
"""Seconds in which a former leader may still answer requests that no other node could."""
SEARCHED: Final = 1024
"""Bytes at the beginning of a chunk in which a SUBSCRIBE is noticed on arrival."""
_NOT_KEPT: Final = b"\r\n-UNKNOWN "
"""Beginning of the reply to a command such as AUTH within the kept reply to an EXEC."""
_has_subscribe = re.compile(rb"\*\d+\r\n\$\d+\r\n[ps]?subscribe\r\n", re.IGNORECASE).search
_is_monitor_line = re.compile(rb"\+\d+\.\d+ \[").match


class Connection(Upstream):
    """One client of the proxy."""

    __slots__ = (
        "_awaits_header", "_blocked_at", "_held_at", "_instead", "_is_free", "_is_plain", "_requests",
        "_sent", "_sent_at", "_size", "_stuck_at", "_wire",
    )  # fmt: skip

    def __init__(self, proxy: Proxy) -> None:
        super().__init__(proxy)
        self._requests: deque[Args] = deque()
        """Parsed requests without a reply."""
        self._wire = b""
        """Their bytes as the client sent them, until the first of them is sent."""
        self._size = 0
        """Approximate bytes of the largest of them."""
        self._sent = 0
        """Number of them that are in flight."""
        self._is_plain = False
        """Whether their replies may pass unseen."""
        self._is_free = False
        """Whether a plain request could be sent at once. `advance` sets this."""
        self._awaits_header = False
        self._instead: bytes | None = None
        """Reply to the request in flight, for which `INVALID` was sent."""
        self._sent_at = 0.0
        self._blocked_at: float | None = None
        """Time of the network's clock at which the first request, which blocks, was first sent."""
        self._held_at: float | None = None
        """Time since which the next run has waited for the subscriptions of other clients."""
        self._stuck_at: float | None = None
        """Time since which the first request has waited for a leader that serves it."""

    @property
    def is_blocked(self) -> bool:
        return self._blocked_at is not None

    @property
    def memory(self) -> int:
        transaction = self.state.transaction
        held = (transaction.memory if transaction else 0) + (self._size if self._requests else 0)
        return super().memory + held + (self.link.memory if self.link else 0) + self.subscriptions.memory

    # -- one read at a time, which is what most clients send

    def data_received(self, data: bytes) -> None:
        if self._is_free and len(data) < SINGLE:
            args = self.parser.single(data)
            if args is not None and args[0] in READS and self.link is not None:
                self._requests.append(args)
                self._sent, self._is_plain, self._is_free = 1, True, False
                self.proxy.statistics.requests += 1
                self.link.write(data)
                return
        # Not after parsing: a SUBSCRIBE stays unparsed while an earlier request is under way.
        if _has_subscribe(data, 0, SEARCHED) and self.state.is_logged_in and not self.closing:
            self.proxy.subscribing.setdefault(self, self.proxy.now)
        super().data_received(data)

    def on_whole(self, data: bytes, splitter: Splitter) -> bool:
        if not (self._is_plain and self._sent):
            return False
        if self._awaits_header:
            if not data.startswith(OK) or data == OK:
                return False
            data = data[len(OK) :]
        count = splitter.count(data)
        if not count:
            return False
        self._awaits_header = False
        self._remove(count)
        self._transport.write(data)
        self.proxy.grown += len(data)
        self.advance()
        return True

    # -- requests

    def advance(self) -> None:
        self._is_free = False
        while not self.closing:
            link = self.link
            if self.is_slow:
                self._stuck_at = None
                if link is not None and self.phase is READY:
                    link.pause()
                return
            if link is not None:
                link.resume()
            if self._sent:
                if self.ending and self.is_blocked:
                    self._leave_blocked()
                return
            if self.subscriptions.is_changing:
                return
            if not self._requests and (self.has_input or not self.parser.idle) and self.id:
                self._take_requests()
            if not self._requests and (self.parser.error or (self.ending and not self.has_input)):
                self.close(self.parser.error.wire if self.parser.error else b"")
            elif link is not None and link.is_ended:
                self.drop_link()
            elif self.phase is not READY:
                if not self._is_out_of_time():
                    self._wait_for_link()
                    return
                self._fail_all()
            elif not self._requests:
                if self.proxy.subscribing:
                    self.proxy.end_subscribing(self)
                self._is_free = self._passes_unseen()
                return
            elif not self._send_run():
                return
            self.flush()

    def _take_requests(self) -> None:
        held = self.parser.held
        requests, self._wire = self.parse()
        self._requests += requests
        self._size = held + len(self._wire)

    def _passes_unseen(self) -> bool:
        """Return whether the state lets plain replies pass without a look at each."""
        state = self.state
        if state.transaction or state.is_monitor or self.subscriptions.is_active:
            return False
        return state.reply_mode == b"ON" and self.partial is None

    def _send_run(self) -> bool:
        """Send the next run. Return True if its request was answered here instead."""
        size, recorded, ways = extent(self._requests)
        wire = self._wire if size == len(self._requests) else b""
        self._wire = b""
        if recorded and self.proxy.subscribing and self._is_held():
            return False
        self._held_at = None
        if ways is not PLAIN and Way.ALONE in ways:
            return self._send_alone(self._requests[0], recorded)
        if not (recorded and self._needs_session()):
            self._is_plain = ways is PLAIN and self._passes_unseen()
            self._send(wire or encode(islice(self._requests, size)), size, recorded)
        return False

    def _is_held(self) -> bool:
        """Return whether a run with writes waits for the subscriptions of other clients."""
        proxy = self.proxy
        if self._held_at is None:
            self._held_at = proxy.now
        if self in proxy.subscribing or not proxy.is_behind_subscription(self._held_at):
            return False
        proxy.waiting[self] = None
        return True

    def _send_alone(self, args: Args, recorded: int) -> bool:
        command, is_queued = command_of(args), self.state.transaction is not None
        assert command is not None
        if command.name == "QUIT":
            self.close(OK if self.state.wants_reply() else b"")
            return True
        if recorded and self._needs_session():
            return False
        if command.direct_only:
            args, self._instead = INVALID, replies.direct_only(command)
        elif is_queued:
            if command.changes_subscriptions or command.name == "CLIENT|REPLY":  # EXEC's reply would be odd
                args, self._instead = INVALID, replies.NOT_INSIDE
        elif command.changes_subscriptions:
            self.subscriptions.begin(args)
        elif command.name == "CLIENT|REPLY" and args[2].upper() in (b"OFF", b"SKIP"):
            args = [*args[:2], b"ON"]
        elif "blocking" in command.flags:
            if (request := last_entries_request(command, args)) is not None and not self.is_blocked:
                self.ask([request], self._on_last_entries)
                return False
            now = self.proxy.network.now()
            if self._blocked_at is None:
                self._blocked_at = now
            elif waited_ms := int(1000 * (now - self._blocked_at)):
                args = with_less_time(command, args, waited_ms)
        self._is_plain = False
        self._send(encode([args]), 1, recorded)
        if command.not_repeated and not is_queued:
            self.run = Run(1)
        return self.ending and self.is_blocked  # then `advance` tells the node

    def _on_last_entries(self, answers: list[bytes]) -> None:
        if answers[0][0] != ERROR:  # else the request itself gets that error
            self._requests[0] = with_last_ids(self._requests[0], answers[0])
        self._blocked_at, self.phase = self.proxy.network.now(), READY

    def _send(self, wire: bytes, size: int, recorded: int) -> None:
        assert self.link is not None
        if recorded:
            run = self.run = self.proxy.session.begin(recorded) if self._may_write() else Run(recorded)
            if run.session:
                wire, self._awaits_header = encode([run.header(self.term)]) + wire, True
        self._sent, self._sent_at = size, self.proxy.now
        self.link.write(wire)

    def _leave_blocked(self) -> None:
        """Let the node decide about a blocked client that has left. It must not get an element."""
        if self.link is None or not self.link.end_requests():
            self.close()

    # -- the session

    def _may_write(self) -> bool:
        """Return False if the node refuses all that this client sends, and so also a run's header."""
        return self.state.is_logged_in and not (self.state.proto == 2 and self.subscriptions.is_active)

    def _needs_session(self) -> bool:
        """Return whether a run with writes must wait until the session is open."""
        proxy, session = self.proxy, self.proxy.session
        if session.id or not self._may_write():
            return False
        if proxy.now >= session.retry_at:
            session.opener, session.retry_at = self, proxy.now + RETRY_S
            self.ask([[b"IRONKV", b"SESSION-OPEN"]], self._on_session)
        elif session.opener is None:
            return False
        else:
            proxy.waiting[self] = None
        return True

    def _on_session(self, answers: list[bytes]) -> None:
        proxy, session = self.proxy, self.proxy.session
        self.phase, session.opener, session.retry_at = READY, None, proxy.now + RETRY_S
        if answers[0].startswith(b"-NOAUTH"):
            self.state.is_logged_in, session.retry_at = False, 0.0
        elif answers[0][0] != ERROR:
            session.opened(decode(answers[0]))
        proxy.network.call_later(0, proxy.wake)

    def _on_header(self, wire: bytes) -> None:
        run, self._awaits_header = self.run, False
        assert run is not None
        if wire.startswith(b"-NOAUTH"):  # the requests fail by themselves
            self.state.is_logged_in = False
            self.end_run()
        elif wire != OK:  # nothing of the run was executed
            if wire.startswith(b"-NOSESSION"):
                self.proxy.session.expired(run.session)
            self.end_run()
            self.drop_link()

    # -- replies

    def is_push(self, wire: bytes) -> bool:
        if self.subscriptions.is_message(wire):
            return True
        if wire[0] == ord(">"):
            return not self.subscriptions.is_confirmation(wire)
        return self.state.is_monitor and _is_monitor_line(wire) is not None

    def on_reply(self, wire: bytes) -> None:
        if self.subscriptions.is_message(wire):
            if self.subscriptions.on_message(wire) and not self.closing:
                self.state.wants_reply()
                self._remove(1)
        elif self.is_push(wire):
            if not wire.startswith(b">4\r\n$6\r\nMOVING\r\n"):  # it would send the client to a node
                self.push(wire)
        elif self._awaits_header:
            self._on_header(wire)
        elif not self._sent:  # the node's last words
            self.close(wire)
        elif wire[0] == ERROR and self._may_repeat(wire):
            self.drop_link()
        else:
            wire, self._instead = self._instead or wire, None
            self._answer(wire)

    def _may_repeat(self, error: bytes) -> bool:
        """Return whether an error only says that the first request needs another leader."""
        run = self.run
        if run is not None and run.session:
            return replies.is_not_served(error) or replies.is_unknown(error)
        if not replies.is_not_served(error) or (run is not None and run.count - run.answered > 1):
            return False
        self.end_run()
        return True

    def _answer(self, wire: bytes) -> None:
        """Give the first request its reply."""
        args, state = self._requests[0], self.state
        if state.transaction is not None or not (args[0] in READS or args[0] in WRITES):
            command = command_of(args)
            if command is not None and command.shows_role:
                wire = replies.as_standalone(command, wire)
            self._observe(command, args, wire)
            if command is not None and command.name == "WATCH" and wire[0] != ERROR:
                wire = OK  # without the position
        self._remove(1)
        if state.wants_reply():
            self.write(wire)

    def _observe(self, command: Command | None, args: Args, wire: bytes) -> None:
        self.state.observe(command, args, wire)
        self.parser.trusted = self.state.is_logged_in
        self.note_target()
        if command is not None and command.changes_subscriptions:
            self.subscriptions.abandon()
        elif command is not None and command.name == "RESET" and wire[0] != ERROR:
            self.subscriptions.clear()

    def _remove(self, count: int) -> None:
        """Remove the first requests, which have their replies."""
        requests, run = self._requests, self.run
        if count == len(requests):
            requests.clear()
        else:
            for _ in range(count):
                requests.popleft()
        self._sent = self._sent - count if self._sent else 0
        self._blocked_at = self._stuck_at = None
        if run is not None:
            run.answered += count
            if run.answered >= run.count:
                self.end_run()

    def takes_parts(self) -> bool:
        state = self.state
        if not self._sent or state.reply_mode != b"ON" or self.subscriptions.come_as_arrays:
            return False
        if state.transaction is not None and state.transaction.changes_connection:
            return False
        command = command_of(self._requests[0])
        return command is not None and not command.shows_role

    def on_part(self, data: bytes, *, is_last: bool) -> None:
        if is_last:
            args = self._requests[0]
            self._observe(command_of(args), args, b"*")
            self._remove(1)
        self.write_part(data, is_last=is_last)

    def on_chunk_end(self, size: int) -> None:
        self.flush()
        self.advance()
        self.proxy.grew(size)

    # -- failover

    def on_term(self, term: int) -> None:
        link = self.link
        if link is None or term == self.term:
            return
        if term and self.run is not None and not self.run.session:
            self.proxy.network.call_later(GRACE_S, lambda: self._drop(link))
        else:
            self._drop(link)

    def _drop(self, link: object) -> None:
        if self.link is link:
            self.drop_link()
            self.flush()

    def on_link_end(self) -> None:
        proxy = self.proxy
        if self._sent and proxy.now - self._sent_at > SETTLED_S:
            self._stuck_at = None
        self._sent, self._awaits_header, self._instead, self._is_free = 0, False, None, False
        self._leave_session()
        if self.ending and self.is_blocked:
            self.close()
        elif self.run is not None and not self.run.session:
            self.on_resumed(self.run, None)

    def _leave_session(self) -> None:
        session = self.proxy.session
        if session.opener is self:
            session.opener, session.retry_at = None, 0.0

    def on_close(self) -> None:
        super().on_close()
        self.proxy.end_subscribing(self)
        self._leave_session()
        self._requests.clear()
        self._sent, self._is_free = 0, False

    def on_resumed(self, run: Run, kept: list[bytes | None] | None) -> None:
        for wire in [None] * (run.count - run.answered) if kept is None else kept[run.answered :]:
            if self.closing:
                break
            if wire is None:
                self.proxy.statistics.unknown_replies += 1
                self._fail(UNKNOWN)
                continue
            transaction = self.state.transaction
            self._answer(wire)
            if transaction is not None and transaction.changes_connection and _NOT_KEPT in wire:
                self.give_up("the outcome of its transaction's commands for the connection is unknown")
        self.end_run()

    def _wait_for_link(self) -> None:
        if self._requests or self.listens or not self.id:
            self.proxy.waiting[self] = None
            self.connect()
        elif self.link is None:
            self.proxy.idle[self] = None

    def _is_out_of_time(self) -> bool:
        """Return whether the first request has waited too long for a leader, or the proxy has."""
        if not self._requests and self.id:
            return False
        proxy = self.proxy
        if self._stuck_at is None:
            self._stuck_at = proxy.now
        return proxy.now - min(self._stuck_at, proxy.leader.heard_at) >= proxy.options.failover_timeout_s

    def _fail_all(self) -> None:
        """Answer the parsed requests with errors."""
        self.drop_link()
        self._wire = b""
        if not self.id:
            self.proxy.statistics.rejected_connections += 1
            self.close(replies.NO_LEADER)
        if self.run is not None:
            self.on_resumed(self.run, None)
        while self._requests:
            self.proxy.statistics.refused_requests += 1
            self._fail(replies.NO_LEADER)

    def _fail(self, error: bytes) -> None:
        """Answer the first request without a node. The next link is prepared from the resulting state."""
        wire = self.state.reply_for(command_of(self._requests[0]), error)
        if wire is None:
            self.give_up(f"a request that changes it has got {replies.text_of(error)}", error)
        else:
            self._answer(wire)
