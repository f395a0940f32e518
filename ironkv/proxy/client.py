"""Client: one application's connection to the proxy, with its socket, its state and its queue of requests.

The client divides its queue into runs, gives them to its backend one at a time, and passes the replies on.

A request stays in the queue until its reply is passed on. When a link is lost, the queue thus holds exactly
the open requests. Those of a recorded run that have taken effect get the replies that the log has kept, and
the others are sent again, as far as `attempts` allows. Only a write whose outcome no node knows gets UNKNOWN.
"""

from __future__ import annotations

import re
import secrets
from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

from ironkv.proxy import replies
from ironkv.proxy.attempts import Attempts, is_read
from ironkv.proxy.backend import Backend
from ironkv.proxy.client_socket import ClientSocket
from ironkv.proxy.link import encode
from ironkv.proxy.proxy import Proxy, ServedClient
from ironkv.proxy.replies import ERROR, OK, UNKNOWN
from ironkv.proxy.requests import (
    INVALID,
    PLAIN,
    READS,
    WRITES,
    Way,
    command_of,
    extent,
    last_entries_request,
    reads_from_end,
    with_last_ids,
    with_less_time,
)
from ironkv.proxy.restoring import NODE_IS_FULL
from ironkv.proxy.state import ConnectionState
from ironkv.proxy.subscriptions import Subscriptions
from ironkv.repetition import NOT_READ, NOT_REPEATED, log_refusal
from ironkv.resp.parser import SINGLE
from ironkv.state.commands.table import Args, Command

TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"
SETTLED_S: Final = 1.0
"""Seconds after which a link counts as good, even if its blocked client has had no reply on it."""
SEARCHED: Final = 1024
"""Bytes at the beginning of a chunk in which a SUBSCRIBE is noticed on arrival."""
_NOT_KEPT: Final = b"\r\n-UNKNOWN "
"""Beginning of the reply to a command such as AUTH within the kept reply to an EXEC."""
_NO_TARGET: Final = b"-ERR The client ID you want redirect to"
_has_subscribe = re.compile(rb"\*\d+\r\n\$\d+\r\n[ps]?subscribe\r\n", re.IGNORECASE).search
_is_monitor_line = re.compile(rb"\+\d+\.\d+ \[").match


class ProxyClient:
    """One client of the proxy. Implements `ServedClient`, `SocketOwner` and `BackendOwner`."""

    __slots__ = (
        "_backend", "_blocked_at", "_held_at", "_id", "_instead", "_is_free", "_is_target", "_opened_at",
        "_proxy", "_requests", "_size", "_stuck_at", "_subscriptions", "_token", "_wire", "socket", "state",
    )  # fmt: skip

    def __init__(self, proxy: Proxy, socket_type: type[ClientSocket] = ClientSocket) -> None:
        self._proxy = proxy
        self.socket = socket_type(proxy, self)
        """The protocol for the application's transport."""
        self.state = ConnectionState()
        self._subscriptions = Subscriptions(self.socket, self.state)
        self._backend = Backend(proxy, proxy.shard, self)
        self._token = secrets.token_hex(16).encode()
        """Secret by which the nodes recognize this client."""
        self._id = 0
        """CLIENT ID, which is the same at every node; 0 until a node has accepted the client."""
        self._is_target = False
        """Whether this client receives the invalidations of another one (CLIENT TRACKING ON REDIRECT)."""
        self._requests: deque[Args] = deque()
        """Parsed requests without a reply."""
        self._wire = b""
        """Their bytes as the client sent them, until the first of them is sent."""
        self._size = 0
        """Approximate bytes of the largest of them."""
        self._is_free = False
        """Whether a plain request could be sent at once. `advance` sets this."""
        self._instead: bytes | None = None
        """Reply to the request in flight, for which `INVALID` was sent."""
        self._blocked_at: float | None = None
        """Time of the network's clock at which the first request, which blocks, was first sent."""
        self._held_at: float | None = None
        """Time since which the next run has waited for the subscriptions of other clients."""
        self._stuck_at: float | None = None
        """Time since which the first request has waited for a leader that serves it; None if none waits."""
        self._opened_at = proxy.now

    @property
    def address(self) -> str:
        return self.socket.address

    @property
    def is_blocked(self) -> bool:
        """Whether the client waits for the reply to a blocking command."""
        return self._blocked_at is not None

    @property
    def memory(self) -> int:
        """Approximate bytes of the client's requests, replies and messages."""
        held = self.socket.memory + self._subscriptions.memory
        if self.state.transaction is not None:
            held += self.state.transaction.memory
        if self._requests:
            held += self._size
        if self._backend.link is not None:
            held += self._backend.link.memory
        return held

    # -- the beginning and the end

    def on_open(self) -> None:
        proxy = self._proxy
        proxy.statistics.connections += 1
        if len(proxy.clients) >= proxy.options.maxclients:
            self._reject(TOO_MANY_CLIENTS)
        else:
            proxy.clients[self] = None
            self.advance()

    def _reject(self, error: bytes) -> None:
        self._proxy.statistics.rejected_connections += 1
        self.close(error)

    def finish(self) -> None:
        self.socket.finish()

    def close(self, last: bytes = b"") -> None:
        self.socket.close(last)

    def give_up(self, reason: str) -> None:
        self.socket.give_up(reason)

    def evict(self) -> None:
        self.socket.evict()

    def on_close(self) -> None:
        self._backend.close()
        self._subscriptions.clear()
        self._proxy.forget(self, self._id)
        self._requests.clear()
        self._is_free = False

    # -- requests

    def take_input(self, data: bytes) -> bool:
        """Send a single read at once, which is what most clients send. Return False for any other input."""
        proxy = self._proxy
        if self._is_free and len(data) < SINGLE:
            args = self.socket.parser.single(data)
            if args is not None and args[0] in READS:
                self._requests.append(args)
                self._is_free = False
                proxy.statistics.requests += 1
                self._backend.send(data, 1, is_plain=True)
                return True
        # Not after parsing: a SUBSCRIBE stays unparsed while an earlier request is under way.
        if _has_subscribe(data, 0, SEARCHED) and self.state.is_logged_in and not self.socket.closing:
            proxy.subscribing.setdefault(self, proxy.now)
        return False

    def wait_for_tick(self) -> None:
        self._proxy.waiting[self] = None

    def on_tick(self) -> None:
        self.socket.watch_progress()
        self.advance()

    def advance(self) -> None:
        """Do whatever can be done next. Every event of the socket, the backend or the clock ends here."""
        socket = self.socket
        backend = self._backend
        self._is_free = False
        while not socket.closing:
            link = backend.link
            if socket.is_slow:
                self._stuck_at = None
                if link is not None and backend.is_ready:
                    link.pause()
                return
            if link is not None:
                link.resume()
            if backend.in_flight:
                if socket.ending and self.is_blocked:
                    self._leave_blocked()
                return
            if self._subscriptions.is_changing:
                return
            parser = socket.parser
            if not self._requests and (socket.has_input or not parser.idle) and self._id:
                self._take_requests()
            if not self._requests and (parser.error or (socket.ending and not socket.has_input)):
                self.close(parser.error.wire if parser.error else b"")
            elif link is not None and link.is_ended:
                backend.drop_link()
            elif not backend.is_ready:
                if not self._is_out_of_time():
                    self._wait_for_link()
                    return
                self._fail_all()
            elif not self._requests:
                if self._proxy.subscribing:
                    self._proxy.end_subscribing(self)
                self._is_free = self._passes_unseen()
                return
            elif not self._send_run():
                return
            socket.flush()

    def _take_requests(self) -> None:
        held = self.socket.parser.held
        requests, self._wire = self.socket.parse()
        if not requests:  # only a part of one has arrived, and its time has not begun
            self._stuck_at = None
        self._requests += requests
        self._size = held + len(self._wire)

    def _passes_unseen(self) -> bool:
        """Return whether the state lets plain replies pass without a look at each."""
        state = self.state
        if state.transaction or state.is_monitor or self._subscriptions.is_active:
            return False
        return state.reply_mode == b"ON" and self.socket.partial is None

    def _send_run(self) -> bool:
        """Send the next run. Return True if `advance` has more to do at once."""
        candidates: Iterable[Args] = self._requests
        if (attempts := self._backend.attempts) is not None:
            if self._withhold_requests(attempts):
                return True
            if self.socket.is_half_closed:
                candidates = islice(candidates, attempts.before_next_read(candidates))
        size, recorded, ways = extent(candidates)
        wire = self._wire if size == len(self._requests) else b""
        self._wire = b""
        if recorded and self._proxy.subscribing and self._is_held():
            return False
        self._held_at = None
        if recorded and self._may_write() and not self._backend.has_session():
            self.wait_for_tick()
            return False
        if ways is not PLAIN and Way.ALONE in ways:
            return self._send_alone(self._requests[0], recorded)
        is_plain = ways is PLAIN and self._passes_unseen()
        self._send(wire or encode(islice(self._requests, size)), size, recorded, is_plain=is_plain)
        return False

    def _withhold_requests(self, attempts: Attempts) -> bool:
        """Refuse the first requests if they must not be sent again, and return whether there were any.

        None of them has happened: the log has said so, or a leader has refused them, or they only read.
        """
        transaction = self.state.transaction
        count = attempts.exhausted(self._backend.term, self._proxy.shard.leader.transferred_terms())
        if count:
            queued = transaction.requests if transaction is not None else []
            commands = map(command_of, [*islice(self._requests, count), *queued])
            names = [command.lower_name if command else "an unknown command" for command in commands]
            log_refusal(names, f"id={self._id} addr={self.address}")
            self._refuse(count, NOT_REPEATED.wire)
        elif self.socket.is_half_closed and is_read(self._requests[0], transaction):
            self._refuse(1, NOT_READ.wire)
        else:
            return False
        if count or transaction is not None:  # a transaction or a watch may now differ from the leader's
            self._backend.drop_link()
        return True

    def _is_held(self) -> bool:
        """Return whether a run with writes waits for the subscriptions of other clients."""
        proxy = self._proxy
        if self._held_at is None:
            self._held_at = proxy.now
        if self in proxy.subscribing or not proxy.is_behind_subscription(self._held_at):
            return False
        self.wait_for_tick()
        return True

    def _may_write(self) -> bool:
        """Return False if the node refuses all that this client sends, and so also a run's header."""
        return self.state.is_logged_in and not (self.state.proto == 2 and self._subscriptions.is_active)

    def _send(self, wire: bytes, size: int, recorded: int, *, is_plain: bool) -> None:
        if not recorded:
            self._backend.send(wire, size, is_plain=is_plain)
        elif self._may_write():
            self._backend.send_recorded(wire, size, recorded, is_plain=is_plain)
        else:
            self._backend.send_once(wire, size, recorded, is_plain=is_plain)

    def _send_alone(self, args: Args, recorded: int) -> bool:
        """Send a request that is a run of its own, perhaps in a changed form. Return as `_send_run` does."""
        command = command_of(args)
        assert command is not None
        is_queued = self.state.transaction is not None
        if command.name == "QUIT":
            self.close(OK if self.state.wants_reply() else b"")
            return True
        if command.direct_only:
            args = INVALID
            self._instead = replies.direct_only(command)
        elif is_queued:
            if command.changes_subscriptions or command.name == "CLIENT|REPLY":  # EXEC's reply would be odd
                args = INVALID
                self._instead = replies.NOT_INSIDE
        elif command.changes_subscriptions:
            self._subscriptions.begin(args)
        elif command.name == "CLIENT|REPLY" and args[2].upper() in (b"OFF", b"SKIP"):
            args = [*args[:2], b"ON"]
        elif "blocking" in command.flags:
            if (request := last_entries_request(command, args)) is not None and not self.is_blocked:
                self._backend.ask_for_first(request, self._on_last_entries)
                return False
            now = self._proxy.network.now()
            if self._blocked_at is None:
                self._blocked_at = now
            elif waited_ms := int(1000 * (now - self._blocked_at)):
                args = with_less_time(command, args, waited_ms)
        if command.not_repeated and not is_queued:
            self._backend.send_once(encode([args]), 1, 1, is_plain=False)
        else:
            self._send(encode([args]), 1, recorded, is_plain=False)
        return self.socket.ending and self.is_blocked  # then `advance` tells the node

    def _on_last_entries(self, wire: bytes) -> None:
        if wire[0] != ERROR:  # else the request itself usually gets that error
            self._requests[0] = with_last_ids(self._requests[0], wire)
        self._blocked_at = self._proxy.network.now()

    def _leave_blocked(self) -> None:
        """Let the node decide about a blocked client that has left. It must not get an element."""
        link = self._backend.link
        if link is None or not link.end_requests():
            self.close()

    # -- replies

    def is_push(self, wire: bytes) -> bool:
        if self._subscriptions.is_message(wire):
            return True
        if wire[0] == ord(">"):
            return not self._subscriptions.is_confirmation(wire)
        return self.state.is_monitor and _is_monitor_line(wire) is not None

    def take_message(self, wire: bytes) -> bool:
        if self._subscriptions.is_message(wire):
            if self._subscriptions.on_message(wire) and not self.socket.closing:
                self.state.wants_reply()
                self._remove(1)
            return True
        if not self.is_push(wire):
            return False
        if not wire.startswith(b">4\r\n$6\r\nMOVING\r\n"):  # it would send the client to a node
            self.socket.push(wire)
        return True

    def on_plain_replies(self, data: bytes, count: int) -> None:
        self._remove(count)
        self.socket.write_at_once(data)
        self.advance()

    def on_reply(self, wire: bytes) -> None:
        if self._instead is not None:
            wire = self._instead
            self._instead = None
        self._answer(wire)

    def _answer(self, wire: bytes) -> None:
        """Give the first request its reply."""
        args = self._requests[0]
        if self.state.transaction is not None or not (args[0] in READS or args[0] in WRITES):
            command = command_of(args)
            if command is not None and command.shows_role:
                wire = replies.as_standalone(command, wire)
            self._observe(command, args, wire)
            if command is not None and command.name == "WATCH" and wire[0] != ERROR:
                wire = OK  # without the position
        self._remove(1)
        if self.state.wants_reply():
            self.socket.write(wire)

    def _observe(self, command: Command | None, args: Args, wire: bytes) -> None:
        self.state.observe(command, args, wire)
        self.socket.set_trusted(self.state.is_logged_in)
        if (target := self._target()) is not None and target is not self:
            target.become_target()
        if command is not None and command.changes_subscriptions:
            self._subscriptions.abandon()
        elif command is not None and command.name == "RESET" and wire[0] != ERROR:
            self._subscriptions.clear()

    def _remove(self, count: int) -> None:
        """Remove the first requests, which have their replies."""
        requests = self._requests
        if count == len(requests):
            requests.clear()
        else:
            for _ in range(count):
                requests.popleft()
        self._blocked_at = None
        self._held_at = None
        self._stuck_at = None
        self._backend.answered(count)

    def takes_parts(self) -> bool:
        state = self.state
        if state.reply_mode != b"ON" or self._subscriptions.come_as_arrays:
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
        self.socket.write_part(data, is_last=is_last)

    def on_chunk_end(self, size: int) -> None:
        self.socket.flush()
        self.advance()
        self._proxy.grew(size)

    # -- the loss of a link

    def on_term(self, term: int) -> None:
        self._backend.on_term(term)

    def on_link_end(self, in_flight_s: float) -> None:
        self.wait_for_tick()
        if in_flight_s > SETTLED_S:
            self._stuck_at = None
        self._instead = None
        self._is_free = False
        if self.socket.partial is not None:
            self.socket.partial.restart()
        self._invalidate_caches()
        self._subscriptions.abandon()
        if self.socket.ending and self.is_blocked:
            self.close()
        elif self.is_blocked and reads_from_end(self._requests[0]):
            self.give_up("its XREAD may miss entries, because the leader has not told the last ones")
        self.socket.flush()

    def on_kept(self, kept: list[bytes | None]) -> None:
        for wire in kept:
            if self.socket.closing:
                break
            if wire is None:
                self._proxy.statistics.unknown_replies += 1
                self._fail(UNKNOWN)
                continue
            transaction = self.state.transaction
            self._answer(wire)
            if transaction is not None and transaction.changes_connection and _NOT_KEPT in wire:
                self.give_up("the outcome of its transaction's commands for the connection is unknown")
        self.socket.flush()

    def _wait_for_link(self) -> None:
        if self._requests or self._listens() or not self._id:
            self.wait_for_tick()
            self._backend.connect()
        elif self._backend.link is None:
            self._proxy.idle[self] = None

    def _listens(self) -> bool:
        """Return whether the client needs a link even while it sends nothing."""
        return (
            self._is_target
            or self.state.is_monitor
            or self.state.tracking is not None
            or self._subscriptions.is_for_invalidations
        )

    def reconnect(self) -> None:
        if not self.socket.closing:
            self._backend.connect()
            self.advance()

    def _is_out_of_time(self) -> bool:
        """Return whether the client has waited too long for a leader, or the proxy has.

        A request's time begins when that request first has to wait. The time in which a new client waits to
        be accepted is counted apart, because its first request may come much later.
        """
        proxy = self._proxy
        if self._stuck_at is None and (self._requests or (self.socket.has_input and not self._id)):
            self._stuck_at = proxy.now
        since = self._stuck_at if self._id else self._opened_at
        if since is None:
            return False
        if not self._id and proxy.shard.leader.has_old_leader:
            return True
        return max(proxy.now - since, proxy.shard.silent_s) >= proxy.options.failover_timeout_s

    def _reason_for_timeout(self) -> bytes:
        watch = self._proxy.shard.leader
        if watch.has_old_leader:
            return replies.OLD_LEADER
        if watch.current is not None and self._backend.refusal:
            return replies.refused_by_leader(self._backend.refusal)
        return replies.NO_LEADER

    def _fail_all(self) -> None:
        """Answer the parsed requests with errors."""
        error = self._reason_for_timeout()
        self._backend.drop_link()
        self._wire = b""
        if not self._id:
            self._reject(error)
        self._backend.abandon_run()
        self._refuse(len(self._requests), error)

    def _refuse(self, count: int, error: bytes) -> None:
        """Answer the first requests with an error which says that they have not happened."""
        for _ in range(count):
            if self.socket.closing:
                break
            self._proxy.statistics.refused_requests += 1
            self._fail(error)

    def _fail(self, error: bytes) -> None:
        """Answer the first request without a node. The next link is prepared from the resulting state."""
        wire = self.state.reply_for(command_of(self._requests[0]), error)
        if wire is not None:
            self._answer(wire)
            return
        # Without a reply, the client could not know that the requests behind a refused one have not happened.
        last = error if error == UNKNOWN else error * len(self._requests)
        self.socket.give_up(f"a request that changes it has got {replies.text_of(error)}", last)

    # -- restoring the connection on a new link

    def restoring_requests(self) -> list[Args]:
        state = self.state
        attach = [b"IRONKV", b"ATTACH", self._token, b"NOTICES"]
        if self._id:
            attach.append(b"RESUMED")
        if state.has_lost_watch:
            attach.append(b"WATCHING")
        return [*state.logins(), attach, *state.requests(self._subscriptions.restore())]

    def on_restored(self, wire: bytes) -> None:
        if wire[0] != ERROR:
            _, id_, is_open = wire.split()
            self._on_accepted(int(id_), is_open=is_open == b"1")
        elif not self._id:  # such as the node's protected mode
            self._reject(wire)
        elif wire.startswith(_NO_TARGET) and self._target() is not None:
            self._backend.try_again(wire)  # until that client has its own link
        elif wire == NOT_REPEATED.wire:
            log_refusal(["ironkv|restore"], f"id={self._id} addr={self.address}")
            self.socket.give_up("two leaders were lost while restoring it", wire * len(self._requests))
        else:
            self.give_up(f"the leader does not restore it: {replies.text_of(wire)}")

    def _on_accepted(self, id_: int, *, is_open: bool) -> None:
        """Continue on a restored link. `is_open` says that the default user needs no password."""
        state = self.state
        is_new = not self._id
        self._proxy.by_id.pop(self._id, None)
        self._proxy.by_id[id_] = self
        self._id = id_
        state.is_open = is_open
        if is_open and not state.is_logged_in:
            state.is_logged_in = True
            self.socket.set_trusted(True)
            if self._proxy.options.protected_mode and not self.socket.is_local:
                self._reject(replies.DENIED)
        elif state.is_logged_in and not (is_open or state.login()):
            self.give_up("the default user has a password now")
        elif not is_new:
            self._invalidate_caches()  # again: the kept replies may have been cached since

    def on_refused(self, error: bytes, refused_s: float) -> None:
        if not self._id and error.startswith(NODE_IS_FULL):  # a node would tell a new client at once, too
            self._reject(error)
        elif self._listens() and not self._requests and refused_s >= self._proxy.options.failover_timeout_s:
            # It has no request that could fail, and must not rely on invalidations that do not come.
            self.give_up(f"the leader does not restore it: {replies.text_of(error)}")

    # -- client-side caching

    def _target(self) -> ServedClient | None:
        """Return the client that receives this one's invalidations, if it is a client of this proxy."""
        tracking = self.state.tracking
        if tracking is None:
            return None
        if tracking.redirect:
            return self._proxy.by_id.get(tracking.redirect)
        return self

    def become_target(self) -> None:
        self._is_target = True

    def _invalidate_caches(self) -> None:
        """Empty the caches for which invalidations may be lost with this client's link."""
        target = self._target()
        if target is self or self._is_target or self._subscriptions.is_for_invalidations:
            self.invalidate()
        if target is None and self.state.tracking is not None:
            self.give_up("the receiver of its invalidations is not a client of this proxy")
        elif target is not None and target is not self:
            target.invalidate()

    def invalidate(self) -> None:
        if self.state.proto == 3 or self._subscriptions.is_for_invalidations:
            self.socket.push(replies.invalidate_all(self.state.proto))
            self.socket.flush()
