"""Client: one application's connection to the proxy, with its connection state and its queue of requests.

The client divides its queue into request groups, hands them to its backend one at a time, and passes the
replies on. `ProxyClient.advance` decides what happens next, and is the place to start reading.

The client has a backend at each shard that it uses, and `router` chooses one for each group. A cluster
without shards is one shard. Requests that span shards become a `Wave`, which sends a group to each of them.

A request stays in the queue until its reply is passed on. So when a link is lost, the queue holds exactly the
requests that are still open. Those that have taken effect get the replies that the cluster has kept, and the
others are sent again, as far as `attempts` allows. Only a write whose outcome no node knows gets UNKNOWN.
"""

from __future__ import annotations

import re
import secrets
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import islice, takewhile
from typing import Final, NamedTuple

from ironkv.proxy import replies
from ironkv.proxy.attempts import is_read
from ironkv.proxy.backend import Backend
from ironkv.proxy.backends import ClientBackends
from ironkv.proxy.client_socket import ClientSocket, SocketOwner
from ironkv.proxy.connection_state import ConnectionState
from ironkv.proxy.core import ProxyCore, ServedClient
from ironkv.proxy.link import encode
from ironkv.proxy.replies import ERROR, OK, PUSH, UNKNOWN
from ironkv.proxy.requests import (
    INVALID,
    PLAIN,
    READS,
    WRITES,
    Handling,
    command_of,
    last_entries_request,
    plan_group,
    reads_from_end,
    with_last_ids,
    with_less_time,
)
from ironkv.proxy.restoring import NODE_IS_FULL
from ironkv.proxy.router import GroupPlan, RoutingTable, WavePlan, has_slot, is_part_of, route, shard_for_read
from ironkv.proxy.shard import ProxyShard
from ironkv.proxy.subscriptions import ClientSubscriptions
from ironkv.proxy.wave import Wave
from ironkv.refusals import Consequence, is_abandoned
from ironkv.repetition import NOT_REPEATED, log_refusal
from ironkv.resp.parser import SINGLE
from ironkv.state.commands.table import Args, Command
from ironkv.state.tables.shard_map import Move

TOO_MANY_CLIENTS: Final = b"-ERR max number of clients reached\r\n"
SETTLED_S: Final = 1.0
"""Seconds in flight after which a request counts as served by its leader, even without a reply."""
USERS_SPREAD_S: Final = 2.0
"""Seconds for which a further shard may refuse a login before the client is closed."""
SEARCHED: Final = 1024
"""Bytes at the beginning of each arriving chunk that are searched for a SUBSCRIBE."""
_NO_TARGET: Final = b"-ERR The client ID you want redirect to"
_MOVING: Final = b">4\r\n$6\r\nMOVING\r\n"
"""Beginning of the push by which a node tells its clients to reconnect to another node."""
_has_subscribe = re.compile(rb"\*\d+\r\n\$\d+\r\n[ps]?subscribe\r\n", re.IGNORECASE).search
_is_monitor_line = re.compile(rb"\+\d+\.\d+ \[").match


class _Choice(NamedTuple):
    """A backend for the first request, with all that can make the router choose another one for it."""

    backend: Backend
    table: RoutingTable
    available: ProxyShard


class ProxyClient:
    """One client of the proxy.

    It implements five protocols, which document their methods: `ServedClient` for the proxy and for other
    clients, `SocketOwner` for its socket, `BackendOwner` and `GroupReceiver` for its backends, and
    `WaveOwner` for a wave.
    """

    __slots__ = (
        "_backend", "_backends", "_blocked_at", "_can_send_at_once", "_followed", "_has_unparsed_subscribe",
        "_held_at", "_id", "_is_target", "_opened_at", "_own_reply", "_proxy", "_request_bytes", "_requests",
        "_stuck_at", "_stuck_move", "_subscriptions", "_token", "_waiting_choice", "_wave", "_wire", "socket",
        "state",
    )  # fmt: skip

    def __init__(
        self, proxy: ProxyCore, make_socket: Callable[[ProxyCore, SocketOwner], ClientSocket] = ClientSocket
    ) -> None:
        self._proxy = proxy
        self.socket = make_socket(proxy, self)
        """The asyncio protocol for the application's connection."""
        self.state = ConnectionState()
        self._subscriptions = ClientSubscriptions(self.socket, self.state)
        self._backends = ClientBackends(proxy, owner=self, receiver=self)
        self._backend = self._backends.at(proxy.shards.first)
        """Backend of the present request group, or of the last one."""
        self._wave: Wave | None = None
        """The first requests of the queue, while they are in flight at several shards."""
        self._followed = 0
        """`KnownShards.generation` for which the client has all the links that it needs, or else 0."""
        self._token = secrets.token_hex(16).encode()
        """Secret by which every node recognizes this client (`features.attachment`)."""
        self._id = 0
        """CLIENT ID, which is the same at every node; 0 until a leader has accepted the client."""
        self._is_target = False
        """Whether this client receives the invalidations of another one (CLIENT TRACKING ON REDIRECT)."""
        self._opened_at = proxy.now

        # The queue.
        self._requests: deque[Args] = deque()
        """Parsed requests that have no reply yet, including those in flight."""
        self._wire = b""
        """All of these requests as the client has sent them, which saves encoding them again; or empty."""
        self._request_bytes = 0
        """Approximate bytes of the requests that were last parsed."""
        self._stuck_move: tuple[Move, bytes] | None = None
        """A move for which one of the requests has timed out, and the error for all others that need it."""
        self._can_send_at_once = False
        """Whether the client is idle, so that a plain read needs no further check. `advance` sets this."""
        self._has_unparsed_subscribe = False
        """Whether a SUBSCRIBE may be among the input that has not joined the queue yet."""

        # The first request in the queue.
        self._own_reply: bytes | None = None
        """The proxy's error for this request, if it has sent `INVALID` to the leader in its place."""
        self._blocked_at: float | None = None
        """Time of `ProxyNetwork.now` at which the request was first sent, if it is a blocking command."""
        self._held_at: float | None = None
        """Time since which the request has waited for the subscriptions of other clients."""
        self._stuck_at: float | None = None
        """Time since which the request has waited for a leader that serves it."""
        self._waiting_choice: _Choice | None = None
        """Backend for whose link the request has last had to wait."""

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
            held += self._request_bytes
        if self._wave is not None:
            held += self._wave.memory
        return held + self._backends.memory

    @property
    def slow_s(self) -> float:
        if not self.socket.is_slow:
            return 0.0
        return self._proxy.now - self.socket.slow_since

    # -- opening and closing

    def on_open(self) -> None:
        if self._proxy.admit(self):
            self.advance()
        else:
            self._reject(TOO_MANY_CLIENTS)

    def _reject(self, error: bytes) -> None:
        """Close a connection that was never served."""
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
        self._backends.close()
        self._wave = None
        self._subscriptions.clear()
        self._proxy.forget(self, self._id)
        self._requests.clear()
        self._can_send_at_once = False

    # -- deciding what to do next

    def take_input(self, data: bytes) -> bool:
        """Send a single read of an idle client at once, and return True. This is the most common input."""
        proxy = self._proxy
        if self._can_send_at_once and len(data) < SINGLE:
            args = self.socket.parser.single(data)
            if args is not None and args[0] in READS:
                backend = self._backends.ready_at(shard_for_read(args, proxy.shards.table))
                if backend is not None:
                    self._backend = backend
                    self._requests.append(args)
                    self._can_send_at_once = False
                    proxy.statistics.requests += 1
                    backend.send(data, 1, is_plain=True)
                    return True
        # Look for SUBSCRIBE in the raw bytes. The request stays unparsed while an earlier one is in flight,
        # and the writes of other clients could overtake it meanwhile (`ProxyCore.is_behind_subscription`).
        if _has_subscribe(data, 0, SEARCHED) and self.state.is_logged_in and not self.socket.closing:
            self._has_unparsed_subscribe = True
            proxy.begin_subscribing(self)
        return False

    def wait_for_tick(self) -> None:
        self._proxy.wait_for_tick(self)

    def on_tick(self) -> None:
        self.socket.check_progress()
        self.advance()

    def advance(self) -> None:
        """Do whatever can be done next, until the client has to wait.

        Every event of the socket, the backend or the clock ends here. The decision depends only on the
        present state and never on the event, so a call too many does no harm.
        """
        socket = self.socket
        shards = self._proxy.shards
        self._can_send_at_once = False
        while not socket.closing:
            if self._followed != shards.generation and not self._follow_shards():
                return

            # 1. Wait for the application to read its replies. That wait is not the leader's fault.
            if socket.is_slow:
                self._stuck_at = None
                if self._wave is not None:
                    self._wave.restart_deadline()
                self._backends.pause()
                return

            # 2. Wait for the replies to the previous wave or group.
            if self._wave is not None:
                if not self._continue_wave(self._wave):
                    return
                continue
            if self._backends.are_paused:
                self._backends.resume()
            if self._backend.in_flight:
                if not self._backend.is_running:  # a SUBSCRIBE behind a blocked command may never come
                    self._proxy.end_subscribing(self)
                if socket.ending and self.is_blocked:
                    self._leave_blocked()
                return
            if self._subscriptions.is_changing:
                return
            if self._proxy.subscribing and not (self._requests or self._has_unparsed_subscribe):
                self._proxy.end_subscribing(self)  # a busy client may not come to rest for seconds

            # 3. Refill the queue, but not before a leader has accepted the client. Until then the parser
            # would refuse large requests, because nobody knows whether the client needs a password.
            parser = socket.parser
            if not self._requests and (socket.has_input or not parser.idle) and self._id:
                self._take_requests()

            # 4. Send the first requests. Without any, close the connection, get a link, or rest.
            if self._requests:
                if not self._dispatch():
                    return
            elif parser.error:
                self.close(parser.error.wire)
            elif socket.ending and not socket.has_input:
                self.close()
            elif not self._backend.is_ready:
                self._choose_idle_backend()
                if not self._get_link():
                    return
            else:
                if self._proxy.subscribing:
                    self._proxy.end_subscribing(self)
                socket.is_delayed = False
                self._stuck_move = None
                self._can_send_at_once = self._passes_unseen()
                return
            socket.flush()

    def _dispatch(self) -> bool:
        """Send the first requests, or get a link for them. Return True if `advance` has more to do now."""
        backend = self._backend
        if backend.link is not None and backend.link.is_ended:
            # `_leave_blocked` has half-closed the link, so it takes no further request. That is no failure.
            was_delayed = self.socket.is_delayed
            backend.drop_link()
            self.socket.is_delayed = was_delayed
            return True
        if not backend.is_ready and backend.is_busy:
            # Only this shard can tell what the open group has done, whoever owns its slots now.
            return self._get_link()
        if self.socket.ending and self._is_first_abandoned():  # if it had happened, it would have its reply
            self.close()
            return False
        if not backend.is_ready and self._waiting_choice == self._present_choice():
            # Routing a request with many keys again at each tick would leave no time for other clients.
            return self._get_link()
        plan = self._route()
        if isinstance(plan, WavePlan):
            return self._begin_wave(plan)
        if self._backends.bound is not None:
            self._backends.follow_bound_slot(plan.shard)
        if plan.shard is not backend.shard:
            backend.forget_attempts()
            self._backend = self._backends.at(plan.shard)
        if not self._backend.is_ready:
            self._waiting_choice = self._present_choice()
            return self._get_link()
        return self._send_group(plan)

    def _is_first_abandoned(self) -> bool:
        """Return whether the first request is a blocking command that must not be sent any more."""
        args = self._requests[0]
        command = command_of(args)
        if command is None or self.state.transaction is not None:
            return False
        return is_abandoned(self.socket, command, args)

    def _note_delay(self) -> None:
        if self._requests or self.socket.has_input:
            self.socket.is_delayed = True

    def _present_choice(self) -> _Choice:
        table = self._proxy.shards.table
        return _Choice(self._backend, table, table.any_available())

    def _route(self) -> GroupPlan | WavePlan:
        proxy = self._proxy
        is_ordered = proxy.options.is_ordered
        home = self._backends.bound
        if self._backend.attempts is not None:
            # A wave or another shard would forget the attempts. A harmful request that any shard can answer
            # would then go back and forth between the shards, and cost a leader each time.
            is_ordered = True
            home = home or self._backend.shard
        requests: Sequence[Args] = self._requests
        if self._stuck_move is not None:
            move, error = self._stuck_move
            requests = [*takewhile(lambda args: not is_part_of(move, args), requests)]
            if not requests:
                return GroupPlan(1, home or self._backend.shard, error)
        return route(
            requests,
            proxy.shards.table,
            self.state,
            home,
            is_ordered=is_ordered,
            takes_any_command=self._takes_any_command(),
        )

    def _take_requests(self) -> None:
        """Parse the next chunk of input into the empty queue."""
        parsed_earlier = self.socket.parser.held
        requests, self._wire = self.socket.parse()
        if not requests:  # only a part of a request has arrived, so its deadline has not begun
            self._stuck_at = None
        if self._has_unparsed_subscribe:
            self._has_unparsed_subscribe = self.socket.has_input or not self.socket.parser.idle
        self._requests += requests
        self._stuck_move = None
        self._request_bytes = parsed_earlier + len(self._wire)

    def _passes_unseen(self) -> bool:
        """Return whether the replies to plain requests can be passed on without a look at each.

        They cannot if they change the connection state, as QUEUED does, if messages may stand between them,
        if some of them must be dropped, or if the client already has the beginning of the first one.
        """
        state = self.state
        if state.transaction or state.is_monitor or self._subscriptions.is_active:
            return False
        return state.reply_mode == b"ON" and self.socket.partial is None

    # -- shards

    def _choose_idle_backend(self) -> None:
        """Choose where a client without requests connects. A lost shard must not keep new clients out."""
        self._backends.follow_bound_slot()
        if self._backend.shard.tracker.leader is None:
            self._backend = self._backends.at(self._proxy.shards.table.any_available())

    def _begin_wave(self, plan: WavePlan) -> bool:
        """Hand the first requests to a wave. Return False if they must wait for a subscriber."""
        if self._proxy.subscribing:
            _, recorded, _ = plan_group(islice(self._requests, plan.size))
            if recorded and self._waits_for_subscribers():
                return False
        self._held_at = None
        self._wire = b""
        self._backend.forget_attempts()
        self._wave = Wave(self._proxy, self, self._backends, plan, self._stuck_at)
        return True

    def _continue_wave(self, wave: Wave) -> bool:
        """Let a wave do what it can. Return whether it is over."""
        if self.socket.ending and (wave.is_blocked or self._is_first_abandoned()):
            self.close()  # as `_leave_blocked`, for WAIT
            return False
        if self._proxy.subscribing and wave.is_blocked:  # a SUBSCRIBE behind the WAIT may never come
            self._proxy.end_subscribing(self)
        is_over = wave.advance()
        if is_over:
            self._wave = None
            self._stuck_at = wave.stuck_at
            self._backend = self._backends.at(wave.last_shard)
            wave.close()
        self.socket.flush()
        return is_over

    def pass_on(self, wires: list[bytes]) -> None:
        assert self._wave is not None
        if self._wave.is_for_all or not self._passes_unseen():
            for wire in wires:
                if not self.socket.closing:
                    self._answer(wire)
        else:
            self._remove(len(wires))
            self.socket.write(b"".join(wires))

    def _follow_shards(self) -> bool:
        """Bring the links in line with the map and the connection state. Return False after a close.

        What cannot be done yet is tried again at the next tick, and requests go on meanwhile.
        """
        shards = self._proxy.shards
        backends = self._backends
        is_done = self._subscriptions.follow_shards()
        backends.drop_outdated(self._backend)
        for backend in backends:
            if backend.shard in shards.all:
                continue
            if backend.is_busy or (self._wave is not None and self._wave.uses(backend)):
                is_done = False
                continue
            backends.remove(backend)
            if backend is self._backend:
                self._backend = backends.at(shards.first)
        if self._id and self._listens():  # an invalidation may come from any shard
            for backend in map(backends.at, shards.all):
                if not backend.is_restored:
                    backend.connect()
                    is_done = False
        if is_done:
            self._followed = shards.generation
        else:
            self._followed = 0
            self.wait_for_tick()
        return not self.socket.closing

    def on_idle_timeout(self, backend: Backend) -> None:
        """Close the client only if its last request went to this shard, so that it has been idle at all."""
        if backend is self._backend and not self._requests:
            self.close()

    # -- sending requests

    def _send_group(self, plan: GroupPlan) -> bool:
        """Send the next request group if it may go now. Return True if `advance` has more to do at once."""
        if plan.refusal:
            self._wire = b""
            self._send(encode([self._refuse_through_leader(plan.refusal)]), 1, 0, is_plain=False)
            return False
        candidates: Iterable[Args] = self._requests
        if plan.size < len(self._requests):
            candidates = [*islice(self._requests, plan.size)]
        attempts = self._backend.attempts
        if attempts is not None:
            if self._withhold_requests():
                return True
            if self.socket.is_half_closed:
                # End the group before the next read, so that `_withhold_requests` gets to see that read.
                candidates = islice(candidates, attempts.before_next_read(candidates))
        size, recorded, handling = plan_group(candidates)
        wire = self._wire
        self._wire = b""
        if recorded and self._proxy.subscribing and self._waits_for_subscribers():
            return False
        self._held_at = None
        if recorded and self._takes_any_command() and not self._backend.prepare_session():
            self.wait_for_tick()
            return False
        if handling is not PLAIN and Handling.ALONE in handling:
            return self._send_alone(self._requests[0], recorded)
        if not wire or size < len(self._requests):
            wire = encode(islice(self._requests, size))
        self._send(wire, size, recorded, is_plain=handling is PLAIN and self._passes_unseen())
        return False

    def _withhold_requests(self) -> bool:
        """Refuse the first requests if they must not be sent again. Return whether there were any."""
        transaction = self.state.transaction
        is_abandoned_read = self.socket.is_half_closed and is_read(self._requests[0], transaction)
        count, error = self._backend.withheld(is_abandoned_read=is_abandoned_read)
        if not count:
            return False
        if error is NOT_REPEATED:
            suspects = [*islice(self._requests, count)]
            if transaction is not None:
                suspects += transaction.requests
            self.log_withheld(suspects)
        self._refuse(count, error.wire)
        if error is NOT_REPEATED or transaction is not None:
            # The refusal may have opened, failed or ended a transaction or a watch, and the leader has seen
            # nothing of that. A new link brings the leader's view in line with the client's.
            self._backend.drop_link()
        return True

    def log_withheld(self, requests: list[Args]) -> None:
        self._log_refusal(map(_name_for_log, requests))

    def _log_refusal(self, commands: Iterable[str]) -> None:
        log_refusal(commands, f"id={self._id} addr={self.address}")

    def _waits_for_subscribers(self) -> bool:
        """Return whether a group with writes must wait for an earlier SUBSCRIBE of another client."""
        proxy = self._proxy
        if self._held_at is None:
            self._held_at = proxy.now
        # A client that is subscribing itself never waits, or two such clients would wait for each other.
        if self in proxy.subscribing or not proxy.is_behind_subscription(self._held_at):
            return False
        self.wait_for_tick()
        return True

    def _takes_any_command(self) -> bool:
        """Return False if the node refuses nearly all commands on this link, including those for sessions.

        It does so before the login, and while a RESP2 client is subscribed.
        """
        return self.state.is_logged_in and not (self.state.proto == 2 and self._subscriptions.is_active)

    def _send(self, wire: bytes, size: int, recorded: int, *, is_plain: bool) -> None:
        """Send a group of `size` requests, of which the first `recorded` must not simply be sent again."""
        if not recorded:
            self._backend.send(wire, size, is_plain=is_plain)
        elif self._takes_any_command():
            self._backend.send_recorded(wire, size, recorded, is_plain=is_plain)
        else:
            self._backend.send_once(wire, size, recorded, is_plain=is_plain)

    def _send_alone(self, args: Args, recorded: int) -> bool:
        """Send a request that is a group of its own, perhaps changed. Return as `_send_group` does."""
        command = command_of(args)
        assert command is not None
        is_queued = self.state.transaction is not None
        if command.name == "QUIT":
            self.close(OK if self.state.wants_reply() else b"")
            return True
        if command.direct_only:
            args = self._refuse_through_leader(replies.direct_only(command))
        elif is_queued:
            # These would give the reply to EXEC more or fewer items than the transaction has commands.
            if command.changes_subscriptions or command.name == "CLIENT|REPLY":
                args = self._refuse_through_leader(replies.NOT_INSIDE)
        elif command.changes_subscriptions:
            self._subscriptions.begin(args)
        elif command.name == "CLIENT|REPLY" and args[2].upper() in (b"OFF", b"SKIP"):
            # The proxy needs every reply to know which requests are done, and drops the unwanted ones itself.
            # The leader still gets a CLIENT REPLY, so that it checks the user's permission.
            args = [*args[:2], b"ON"]
        elif "blocking" in command.flags:
            lookup = last_entries_request(command, args)
            if lookup is not None and not self.is_blocked:
                self._backend.ask_for_first(lookup, partial(self._on_last_entries, args))
                return False
            args = self._with_remaining_timeout(command, args)
        if command.not_repeated and not is_queued:
            self._backend.send_once(encode([args]), 1, 1, is_plain=False)
        else:
            self._send(encode([args]), 1, recorded, is_plain=False)
        return self.socket.ending and self.is_blocked  # then `advance` tells the node that the client left

    def _refuse_through_leader(self, error: bytes) -> Args:
        """Arrange that the first request gets `error`, and return the request to send in its place.

        A refused request must fail an open transaction. If the proxy answered alone, the leader would not
        know of the refusal, and would run the rest of the transaction at EXEC.
        """
        self._own_reply = error
        return INVALID

    # -- blocking commands

    def _with_remaining_timeout(self, command: Command, args: Args) -> Args:
        """Return a blocking request with its timeout reduced by the time that it has already waited."""
        now = self._proxy.network.now()
        if self._blocked_at is None:
            self._blocked_at = now
        waited_ms = int(1000 * (now - self._blocked_at))
        if not waited_ms:
            return args
        return with_less_time(command, args, waited_ms)

    def _on_last_entries(self, xread: Args, wire: bytes) -> None:
        """Replace each `$` of the first request, an XREAD, by the id of its stream's last entry."""
        if not self._requests or self._requests[0] is not xread:
            return  # its slot has moved meanwhile, and the new owner has answered sooner
        if wire[0] != ERROR:  # after an error, the XREAD is sent as it is, and usually gets the same error
            self._requests[0] = with_last_ids(xread, wire)
        self._blocked_at = self._proxy.network.now()

    def _leave_blocked(self) -> None:
        """Tell the node that a blocked client has ended its input, by half-closing the link.

        Otherwise the command would keep waiting, and would pop an element that nobody receives. Half-closing
        lets the node treat the client as it treats its own, and still deliver a reply that is under way.
        """
        link = self._backend.link
        if link is not None and link.end_requests():
            return
        # A link with TLS cannot be half-closed. Until the node says that the command waits, a reply may come.
        # After that, it may take an element at any moment, so the next link must ask for its outcome.
        if not self._backend.is_running:
            self._backend.drop_link()

    # -- replies

    def is_push(self, wire: bytes) -> bool:
        if self._subscriptions.is_message(wire):
            return True
        if wire[0] == PUSH:
            return not self._subscriptions.is_confirmation(wire)
        return self.state.is_monitor and _is_monitor_line(wire) is not None

    def take_message(self, backend: Backend, wire: bytes) -> bool:
        subscriptions = self._subscriptions
        if subscriptions.is_message(wire) and subscriptions.is_confirmation(wire):
            is_last_confirmation = subscriptions.on_confirmation(wire)
            if is_last_confirmation and not self.socket.closing:
                self.state.wants_reply()  # confirmations are always sent, but use up a CLIENT REPLY SKIP
                self._remove(1)
                self._followed = 0
            return True
        if not self.is_push(wire):
            return False
        if not wire.startswith(_MOVING):  # the client would leave the proxy and connect to a node
            self._push(wire, backend)
        return True

    def _push(self, wire: bytes, source: Backend | None) -> None:
        if self._subscriptions.must_hold_invalidations:
            self._subscriptions.hold(wire)
        elif self._wave is None:
            self.socket.push(wire)
        else:
            self._wave.push(wire, source)

    def on_plain_replies(self, data: bytes, count: int) -> None:
        self._remove(count)
        self.socket.write_at_once(data)
        self.advance()

    def on_reply(self, wire: bytes) -> None:
        error = self._own_reply
        if error is None:
            self._answer(wire)
            return
        self._own_reply = None
        consequence = self.state.consequence(self._requests[0], error)
        self._answer(error)
        if consequence in (Consequence.FAIL_WATCH, Consequence.END_TRANSACTION):
            self._backend.drop_link()  # the leader has only seen `INVALID`. A new link gets the true state

    def _answer(self, wire: bytes) -> None:
        """Give the first request its reply, whether that is new, kept, or made by the proxy."""
        args = self._requests[0]
        consequence = Consequence.NOTHING
        if self.state.transaction is not None or not (args[0] in READS or args[0] in WRITES):
            command = command_of(args)
            if command is not None and command.shows_role:
                wire = replies.as_standalone(command, wire)
            consequence = self._observe(command, args, wire)
            if command is not None and command.name == "WATCH" and wire[0] != ERROR:
                wire = OK  # the leader has added its position in the log, which only the proxy needs
        self._remove(1)
        if self.state.wants_reply():
            self.socket.write(wire)
        if consequence is Consequence.CLOSE:
            # A node that has refused the request closes the link, too. But during a change of leader, that
            # would look like any other failover, and the proxy would send the later requests again.
            self.close()

    def _observe(self, command: Command | None, args: Args, wire: bytes) -> Consequence:
        """Update the connection state, and all that depends on it, from a request and its reply."""
        changes = self.state.changes
        consequence = self.state.observe(command, args, wire)
        self._backends.note_transaction(self._backend.shard)
        if self.state.changes != changes:
            self._followed = 0
        self.socket.set_trusted(self.state.is_logged_in)
        target = self._target()
        if target is not None and target is not self:
            target.become_target()
        if command is not None:
            if command.changes_subscriptions:  # a reply in place of confirmations is an error
                self._subscriptions.abandon()
            elif command.name == "RESET" and wire[0] != ERROR:
                self._subscriptions.clear()
        return consequence

    def _remove(self, count: int) -> None:
        """Remove the first `count` requests, which have their replies. The next one starts afresh."""
        requests = self._requests
        if count == len(requests):
            requests.clear()
        else:
            for _ in range(count):
                requests.popleft()
        self._blocked_at = None
        self._held_at = None
        self._stuck_at = None
        self._waiting_choice = None
        if self._wave is None:
            self._backend.answered(count)

    def takes_parts(self) -> bool:
        """Return False if the proxy may have to read, change or drop the next reply, and needs it whole."""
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
            self._observe(command_of(args), args, b"*")  # the state only needs to know that it is no error
            self._remove(1)
        self.socket.write_part(data, is_last=is_last)

    def on_chunk_end(self, size: int) -> None:
        self.socket.flush()
        self.advance()
        self._proxy.grew(size)

    # -- the loss of a link

    def on_link_end(self, backend: Backend, in_flight_s: float) -> None:
        self.wait_for_tick()
        self._followed = 0
        if backend is self._backend or (self._wave is not None and self._wave.uses(backend)):
            self._note_delay()
        if self._wave is not None and in_flight_s > SETTLED_S:
            self._wave.restart_deadline(backend)
        if self._wave is not None or backend is not self._backend:
            # No group of this client's own was open there. Connect again even without a request, because
            # only that reveals a CLIENT KILL.
            self._proxy.reconnect_later(self)
            self._invalidate_caches()
            return
        if in_flight_s > SETTLED_S:
            # A BLPOP may wait through several failovers without a reply in between. Each of them deserves
            # the whole timeout. But links that fail at once must not extend the deadline for ever.
            self._stuck_at = None
        self._own_reply = None
        self._can_send_at_once = False
        if self.socket.partial is not None:
            self.socket.partial.restart()
        self._invalidate_caches()
        self._subscriptions.abandon()
        # Even if the input has ended, a blocked command may have taken an element. So the client stays until
        # the next link tells what has happened, or until the close turns out to be the node's decision.
        if self.is_blocked and reads_from_end(self._requests[0]):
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
            if transaction is not None and transaction.changes_connection and replies.lacks_items(wire):
                # If an AUTH in the transaction may or may not have succeeded, the proxy cannot know as which
                # user the next requests should run.
                self.give_up("the outcome of its transaction's commands for the connection is unknown")
        self.socket.flush()

    def _get_link(self) -> bool:
        """Get a new link: at once if the client needs one, and otherwise after the clients that do.

        After the failover timeout, fail the first requests instead, and return True.
        """
        if self._backend.shard.tracker.leader is None:
            self._note_delay()
        if self._is_out_of_time():
            self._fail_first_requests()
            return True
        if self._requests or self._listens() or not self._id:
            self.wait_for_tick()
            self._backend.connect()
        elif self._backend.link is None:
            self._proxy.reconnect_later(self)
        return False

    def _listens(self) -> bool:
        """Return whether the client expects invalidations or MONITOR lines, which need a request link."""
        return (
            self._is_target
            or self.state.is_monitor
            or self.state.tracking is not None
            or self._subscriptions.is_for_invalidations
        )

    def reconnect(self) -> None:
        if not self._requests:
            self._backends.follow_bound_slot()
        for backend in self._backends:
            backend.connect()
            if backend.link is None and not self.socket.closing:
                self._proxy.reconnect_later(self)
        self.advance()

    # -- the failover timeout

    def _is_out_of_time(self) -> bool:
        """Return whether the client should get errors instead of waiting any longer for a leader.

        A request's deadline begins when that request first has to wait. If it began when the client connected
        or lost its link, a pooled connection that was idle for an hour would fail at once. A new client also
        has a deadline for being accepted, which is separate, because its first request may come much later.
        """
        proxy = self._proxy
        shard = self._backend.shard
        if self._stuck_at is None and (self._requests or (self.socket.has_input and not self._id)):
            self._stuck_at = proxy.now
        if not self._id:
            waited_s = proxy.now - self._opened_at
        elif self._requests and self._stuck_at is not None:  # with nothing to fail, `advance` would not end
            waited_s = proxy.now - self._stuck_at
        else:
            return False
        return shard.is_overdue(waited_s)

    def _fail_first_requests(self) -> None:
        """Fail the first requests, as far as they need the present shard. Without shards, these are all.

        Requests that may have taken effect get UNKNOWN, and the others CLUSTERDOWN. If only a hand-over is
        stuck, the shard still serves the requests for other slots.
        """
        backend = self._backend
        error = backend.reason_for_timeout()
        move = None
        if self._requests and backend.is_refused_for_slot:
            move = self._proxy.shards.table.move_of(self._requests[0], self.state.bound_slot)
        backend.drop_link()
        self._wire = b""
        self._waiting_choice = None
        if not self._id:
            self._reject(error)
        backend.abandon_group()
        if self._requests and move is not None:
            self._stuck_move = move, error
            self._refuse(1, error)
            if self.state.bound_slot is not None and has_slot(move, self.state.bound_slot):
                self.state.fail_transaction(error)  # or the shard would refuse to restore the link
        elif self._requests:
            plan = self._route()
            if isinstance(plan, GroupPlan) and plan.shard is backend.shard:
                self._backends.follow_bound_slot(plan.shard)  # a live link must not keep what fails here
                self._refuse(plan.size, error)

    def _refuse(self, count: int, error: bytes) -> None:
        """Answer the first `count` requests with an error which says that they have not happened."""
        for _ in range(count):
            if self.socket.closing:
                break
            self._proxy.statistics.refused_requests += 1
            self._fail(error)

    def _fail(self, error: bytes) -> None:
        """Answer the first request without a node, or close the client if it cannot continue after that."""
        args = self._requests[0]
        wire = self.state.answer_alone(args, error)
        if wire[0] != ERROR or self.state.consequence(args, wire) is not Consequence.CLOSE:
            self._answer(wire)
            return
        if error == UNKNOWN:
            last = error
        else:
            # The requests behind a refused one have not happened either. Say so, because a client must
            # otherwise treat each request without a reply as unknown.
            last = error * len(self._requests)
        self.socket.give_up(f"a request that changes it has got {replies.text_of(error)}", last)

    # -- restoring the connection state on a new link

    def restoring_requests(self, backend: Backend) -> list[Args]:
        state = self.state
        attach = [b"IRONKV", b"ATTACH", self._token, b"NOTICES"]
        if self._id:
            attach.append(b"RESUMED")
        is_bound = backend.shard is self._backends.bound
        if is_bound and self._backends.has_bound_slot_left:
            # The shard would refuse the watch, and with it a link that a wave may need for other keys.
            state.lose_watch()
        if state.has_refused_watch or (is_bound and state.has_lost_watch):
            attach.append(b"WATCHING")
        if backend.map_label:
            attach += [b"MAP", backend.map_label]
        subscriptions = self._subscriptions.restoring_requests()
        return [*state.logins(), attach, *state.requests(subscriptions, is_bound=is_bound)]

    def on_restored(self, backend: Backend, wire: bytes) -> None:
        if wire[0] != ERROR:
            _, id_, is_open = wire.split()
            self._on_accepted(int(id_), is_open=is_open == b"1")
        elif not self._id:  # for example, the node is in protected mode
            self._reject(wire)
        elif wire.startswith(_NO_TARGET) and self._target() is not None:
            # The client that receives this one's invalidations has not reached the new leader yet.
            backend.try_again(wire)
        elif wire.startswith(b"-WRONGPASS") and self._may_lack_user(backend):
            backend.try_again(wire)
        elif wire == NOT_REPEATED.wire:
            self._log_refusal(["ironkv|restore"])
            self.socket.give_up("two leaders were lost while restoring it", wire * len(self._requests))
        else:
            self.give_up(f"the leader does not restore it: {replies.text_of(wire)}")

    def _may_lack_user(self, backend: Backend) -> bool:
        """Return whether a shard may not have the client's user yet, because it is new or was cut off."""
        return backend.shard is not self._proxy.shards.first and backend.refused_s < USERS_SPREAD_S

    def _on_accepted(self, id_: int, *, is_open: bool) -> None:
        """Continue on a restored link. `is_open` says that the default user needs no password."""
        state = self.state
        is_new = not self._id
        was_logged_in = state.is_logged_in
        self._proxy.change_id(self, self._id, id_)
        self._id = id_
        first = self._proxy.shards.first
        if is_new and self._backend.shard is not first:
            # CLIENT LIST and CLIENT KILL go to the first shard, and would never find this client.
            self._backends.at(first)
            self._proxy.reconnect_later(self)
        state.note_default_user(is_open=is_open)
        if is_open and not was_logged_in:
            self.socket.set_trusted(True)
            # The node sees only the proxy's address, so its own protected mode cannot stop this client.
            if self._proxy.options.protected_mode and not self.socket.is_local:
                self._reject(replies.DENIED)
        elif was_logged_in and not is_open and not state.login():
            self.give_up("the default user has a password now")
        elif not is_new:
            # The caches were emptied when the link ended. But the client may since have cached a kept reply,
            # whose keys the new leader does not track.
            self._invalidate_caches()

    def on_refused(self, error: bytes, refused_s: float) -> None:
        if not self._id and error.startswith(NODE_IS_FULL):  # a node would tell a new client at once, too
            self._reject(error)
        elif self._listens() and not self._requests and refused_s >= self._proxy.options.failover_timeout_s:
            # This client has no request that could fail. Left open, it would trust its cache for ever.
            self.give_up(f"the leader does not restore it: {replies.text_of(error)}")

    # -- client-side caching

    def _target(self) -> ServedClient | None:
        """Return the client that receives this one's invalidations; None if this proxy has no such client."""
        tracking = self.state.tracking
        if tracking is None:
            return None
        if tracking.redirect:
            return self._proxy.client_with_id(tracking.redirect)
        return self

    def become_target(self) -> None:
        if not self._is_target:
            self._is_target = True
            self._followed = 0
            self.wait_for_tick()

    def _invalidate_caches(self) -> None:
        """Empty each cache that relies on this client's link.

        Only the old connection knew which keys the client has read, and invalidations may have been lost with
        it. A cache that stayed filled could return stale values for ever.
        """
        target = self._target()
        if target is self or self._is_target or self._subscriptions.is_for_invalidations:
            self.invalidate()
        if target is None and self.state.tracking is not None:
            self.give_up("the receiver of its invalidations is not a client of this proxy")
        elif target is not None and target is not self:
            target.invalidate()

    def invalidate(self) -> None:
        if self.state.proto == 3 or self._subscriptions.is_for_invalidations:
            wire = replies.invalidate_all(self.state.proto)
            if self._subscriptions.must_hold_invalidations:
                self._subscriptions.hold(wire)
                return
            self.socket.push(wire)
            if self._wave is not None:  # again behind the replies that wait, which the client may cache
                self._wave.push(wire, None)
            self.socket.flush()


def _name_for_log(args: Args) -> str:
    command = command_of(args)
    if command is None:
        return "an unknown command"
    return command.lower_name
