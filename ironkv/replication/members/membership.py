"""Membership changes: carries out RAFT ADD, PROMOTE, REMOVE and TRANSFER, one change at a time.

An operator can send these commands to any node. A follower forwards the request to the leader, and a
forwarded request is never forwarded again. Changes use Raft's joint consensus (`raft.configuration`). A
request succeeds when the leader has applied the last configuration of the change, which has only the new
members.

If the connection to the leader breaks before the reply, the follower checks whether its own configuration
already shows the requested change. It runs a ReadIndex round first, because its configuration might otherwise
be older than the request.

A request may wait for 30 s before it begins, for example because a node is down. An operator who presses
Ctrl+C in that time no longer wants the change, so a request that has not begun is *withdrawn* when its client
leaves. A follower tells the leader about that, and the leader's reply still says what has happened. The
leader also withdraws the requests of a follower whose connection breaks.
"""

import contextlib
import ipaddress
import logging
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from ironkv.errors import CommandError, NotAvailable, OutcomeUnknown
from ironkv.raft.config import Transferring
from ironkv.raft.configuration import Address, ChangeLater, ChangeRefused, Configuration
from ironkv.replication.peers import wire
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.cluster.raft import check_request
from ironkv.state.commands.reply_future import ReplyFuture

if TYPE_CHECKING:
    from ironkv.replication.driver import Driver

log = logging.getLogger(__name__)

TIMEOUT_MS: Final = 30_000.0
"""Timeout of a request in ms. It includes the time that a new voter needs to catch up."""
CHECK_MS: Final = 5_000.0
"""Time in ms for which a follower checks for the result after a lost reply. It allows for an election."""
UNKNOWN: Final = "UNKNOWN the membership change has started, but its outcome is unknown; check RAFT MEMBERS"
WITHDRAWN: Final = "TRYAGAIN nothing was changed: the connection was closed before the change could begin"
WITHDRAW: Final = b"WITHDRAW"
"""First word of the request `WITHDRAW number`, with which a node takes back a forwarded request."""
Wanted = Callable[[Configuration], Configuration]


class MembershipEnv(Protocol):
    """What membership changes need from outside."""

    def monotonic_ms(self) -> float: ...

    def member_addresses(self) -> Mapping[str, Address]:
        """Return the known addresses of all members."""

    def wake(self) -> None:
        """Schedule the sending of replies."""

    def not_leader(self) -> NotAvailable: ...

    def transfer_ordered(self, target: str | None) -> None:
        """Report that this leader has accepted an operator's transfer."""


class MembershipTransport(Protocol):
    """What membership changes need of the connections between nodes."""

    def send_frame(self, peer: str, frame: bytes) -> bool:
        """Send a frame to a node. Return False if the node is not connected."""


@dataclass(slots=True, eq=False)
class _PendingChange:
    """Pending request: this node carries it out, or has forwarded it to the leader."""

    arguments: list[bytes]
    respond: Callable[[str], None]
    """Callback for the result: an error, or "" for success. It is called once."""
    has_left: Callable[[], bool]
    """Returns whether the request's client has left."""
    deadline: float
    begun: bool = False
    obstacle: str = "another change is still in progress"
    """Why the change has not begun yet."""
    yielded: bool = False
    """Whether this node is to be removed, and therefore has tried to hand over leadership."""
    leader: str = ""
    """Leader to which the request was forwarded."""
    is_lost: bool = False
    """Whether the connection to that leader broke. The reply may still come, over another connection."""
    is_withdrawal_sent: bool = False
    """Whether that leader was told that the client has left."""
    poll: _StateCheck | None = None


@dataclass(slots=True)
class _StateCheck:
    """Result of a ReadIndex round, which shows whether this node's configuration is current."""

    seen: bool | None = None
    """Whether the state is current; None until that is known."""

    def ended(self, is_current: bool) -> None:
        self.seen = is_current


class Membership:
    """Pending requests to change the members: those that this node carries out, and those it forwarded."""

    def __init__(self, env: MembershipEnv, transport: MembershipTransport, driver: Driver) -> None:
        self._env = env
        self._transport = transport
        self._driver = driver
        self._requests: list[_PendingChange] = []
        self._passed_on: dict[int, _PendingChange] = {}
        self._awaited: set[tuple[str, bytes]] = set()
        """Node and number of each request that was forwarded to this node, and whose client still waits."""
        # Random at each start: a reply to a request from before a restart must not match a new request.
        self._number = random.SystemRandom().getrandbits(62)

    def request(
        self, arguments: list[bytes], has_left: Callable[[], bool] = lambda: False
    ) -> Reply | ReplyFuture:
        """Run a RAFT subcommand, or forward it to the leader. Return OK, an error, or a future for them.

        `arguments` is one of `ADD id host port cluster_port [STANDBY]`, `PROMOTE id`, `REMOVE id` and
        `TRANSFER [id]`. JOIN is like ADD, but fails instead of changing the address of a member.
        `has_left` returns whether the client has left. Cancelling the future also withdraws the request.
        """
        if arguments[0] != b"TRANSFER" and has_left():
            return _error(WITHDRAWN)
        future = ReplyFuture(on_cancel=self._withdraw_abandoned)
        future.on_end_of_input = self._withdraw_abandoned
        at_once: list[Reply] = []

        def respond(error: str) -> None:
            reply = _error(error) if error else OK
            at_once.append(reply)
            future.resolve(reply)
            self._env.wake()

        def is_abandoned() -> bool:
            return future.done or has_left()

        if self._driver.leading:
            self._request(arguments, respond, is_abandoned)
        else:
            self._pass_on(arguments, respond, is_abandoned)
        return at_once[0] if at_once else future

    @property
    def is_busy(self) -> bool:
        """Whether this leader is carrying out a request."""
        return bool(self._requests)

    # -- from and to other nodes

    def _pass_on(
        self,
        arguments: list[bytes],
        respond: Callable[[str], None],
        has_left: Callable[[], bool],
        *,
        yielded: bool = False,
    ) -> None:
        leader = self._driver.core.leader
        self._number += 1
        if leader is None or not self._transport.send_frame(
            leader, wire.membership_request(self._number, arguments)
        ):
            respond(str(self._env.not_leader()))
            return
        # The leader's own timeout expires before this one, so that the leader reports the outcome.
        deadline = self._env.monotonic_ms() + 1.2 * TIMEOUT_MS
        self._passed_on[self._number] = _PendingChange(
            arguments, respond, has_left, deadline, yielded=yielded, leader=leader
        )

    def on_request(self, peer: str, request: wire.MembershipRequest) -> None:
        """Handle a request that another node has forwarded."""
        if len(request.arguments) == 2 and request.arguments[0] == WITHDRAW:
            self._awaited.discard((peer, request.arguments[1]))
            self._withdraw_abandoned()
            return
        origin = (peer, b"%d" % request.number)
        self._awaited.add(origin)

        def respond(error: str) -> None:
            self._awaited.discard(origin)
            self._transport.send_frame(peer, wire.membership_reply(request.number, error))

        try:
            check_request(request.arguments)  # the other node may run another version, or be hostile
        except CommandError as error:
            respond(str(error))
            return
        if not self._driver.leading:
            respond(str(self._env.not_leader()))
        elif peer not in self._driver.core.configuration.everybody:
            respond(f"ERR {peer} is not a member of the cluster")
        else:
            self._request(request.arguments, respond, lambda: origin not in self._awaited)

    def on_reply(self, peer: str, answer: wire.MembershipReply) -> None:
        request = self._passed_on.get(answer.number)
        if request is not None and peer == request.leader:
            del self._passed_on[answer.number]
            request.respond(answer.error)

    def on_peer_lost(self, peer: str) -> None:
        """Handle a broken connection to `peer`. A leader that has removed itself closes it immediately."""
        self._awaited = {origin for origin in self._awaited if origin[0] != peer}
        for request in self._passed_on.values():
            if request.leader == peer and not request.is_lost:
                request.is_lost = True
                request.deadline = min(request.deadline, self._env.monotonic_ms() + CHECK_MS)

    def _withdraw_abandoned(self) -> None:
        """End the requests that have not begun and whose clients have left, or ask the leader to."""
        for number, request in self._passed_on.items():
            if not request.is_withdrawal_sent and request.has_left():
                frame = wire.membership_request(number, [WITHDRAW, b"%d" % number])
                request.is_withdrawal_sent = self._transport.send_frame(request.leader, frame)
        abandoned = [each for each in self._requests if not each.begun and each.has_left()]
        self._requests = [each for each in self._requests if each not in abandoned]
        for request in abandoned:
            request.respond(WITHDRAWN)

    # -- on the leader

    def _request(
        self, arguments: list[bytes], respond: Callable[[str], None], has_left: Callable[[], bool]
    ) -> None:
        if arguments[0] == b"TRANSFER":
            self._transfer(arguments, respond)
            return
        deadline = self._env.monotonic_ms() + TIMEOUT_MS
        self._requests.append(_PendingChange(arguments, respond, has_left, deadline))
        self.poll()

    def _transfer(self, arguments: list[bytes], respond: Callable[[str], None]) -> None:
        _, *words = arguments
        force = bool(words) and words[-1].upper() == b"FORCE"
        is_choice = not (len(words) == 2 and words[1].upper() == b"NOPIN")
        if force:
            words.pop()
        if words and self._is_me(words[0]):
            if is_choice:
                self._env.transfer_ordered(words[0].decode())
            respond("")
            return
        try:
            target = words[0].decode() if words else None
            self._driver.transfer(target, drains=not force)
        except (NotAvailable, UnicodeDecodeError) as error:
            respond(str(error))
        else:
            if is_choice:
                self._env.transfer_ordered(target)
            respond("")

    def _is_me(self, node: bytes) -> bool:
        """Return whether `node` is this node. Only the leader may call it."""
        return node.decode("utf-8", "replace") == self._driver.core.leader

    def poll(self) -> None:
        """Continue with the oldest request. The node calls this often, and when the members have changed."""
        self._withdraw_abandoned()
        now = self._env.monotonic_ms()
        for number, request in list(self._passed_on.items()):
            # A node that passed on its own removal (`yielded`) was the leader when the request came, so its
            # state was current then. If it sees the removal now, that is the result of this request, and no
            # ReadIndex round is needed.
            found = (request.yielded and self._is_done(request)) or (request.is_lost and self._found(request))
            if found or now > request.deadline:
                del self._passed_on[number]
                request.respond("" if found else UNKNOWN)
        while self._requests and self._advance(oldest := self._requests[0], now):
            self._requests = [each for each in self._requests if each is not oldest]

    def _found(self, request: _PendingChange) -> bool:
        """Return whether a ReadIndex round has shown the change to be done. If not, start another round."""
        poll = request.poll
        current = False
        if poll is not None:
            if poll.seen is None:
                return False
            current = poll.seen
        if current and self._is_done(request):
            return True
        request.poll = _StateCheck()
        self._driver.reads.waiting.append(request.poll.ended)
        return False

    def _advance(self, request: _PendingChange, now: float) -> bool:
        """Begin a request or check its progress. Return True if it is finished."""
        # Removing a node that is not a member is an error, not a success.
        sought = request.begun or request.arguments[0] != b"REMOVE"
        if sought and self._is_done(request):
            request.respond("")
        elif now > request.deadline:
            request.respond(UNKNOWN if request.begun else f"TRYAGAIN nothing was changed: {request.obstacle}")
        elif not self._driver.leading:
            if request.yielded and not request.begun:
                return self._forward_to_next_leader(request)
            # The next leader may complete a change that has begun, or may not.
            request.respond(UNKNOWN if request.begun else str(self._env.not_leader()))
        elif request.begun:
            return False
        else:
            return not self._begin(request)
        return True

    def _is_done(self, request: _PendingChange) -> bool:
        if request.arguments[0] == b"TRANSFER":
            return False
        _, done = _meaning(request.arguments, self._env.member_addresses())
        applied = self._driver.machine.membership[1]
        rules = self._driver.core.configuration
        return done(applied) and not applied.joint and rules == applied

    def _forward_to_next_leader(self, request: _PendingChange) -> bool:
        """Forward this node's removal to the next leader. Return False while no leader is known."""
        if self._driver.core.leader is None:
            return False
        self._pass_on(request.arguments, request.respond, request.has_left, yielded=True)
        return True

    def _hands_over(self, request: _PendingChange) -> bool:
        """If the request removes this leader, start a leadership transfer. Return whether one is in progress.

        The next leader then carries out the removal. The transfer is tried only once. If no follower can take
        over, this node carries out its own removal while it leads.
        """
        if request.arguments[0] != b"REMOVE" or not self._is_me(request.arguments[1]):
            return False
        if not request.yielded:
            request.yielded = True  # set first, because the next call may call this method again
            with contextlib.suppress(NotAvailable):
                self._driver.transfer()
        return self._driver.transferring

    def _begin(self, request: _PendingChange) -> bool:
        """Begin the change if that is possible now. Return False if it has failed."""
        if self._hands_over(request):
            return True
        wanted, _ = _meaning(request.arguments, self._env.member_addresses())
        request.begun = True  # set first, because the next call may call this method again
        try:
            self._driver.change(wanted)
        except Transferring:
            request.begun = False
        except ChangeLater as later:
            request.begun = False
            request.obstacle = later.why
        except NotAvailable as error:
            request.respond(str(error))
            return False
        else:
            log.info("membership: %s", b" ".join(request.arguments).decode("utf-8", "replace"))
        return True


def _wants_standby(arguments: list[bytes]) -> bool:
    return arguments[0] in (b"ADD", b"JOIN") and len(arguments) > 5


def _meaning(
    arguments: list[bytes], addresses: Mapping[str, Address]
) -> tuple[Wanted, Callable[[Configuration], bool]]:
    """Return two functions: one makes the requested configuration, one checks whether it is applied."""
    what = arguments[0]
    node = arguments[1].decode("utf-8", "replace")
    if what == b"PROMOTE":
        return (
            lambda now: now.located(addresses).promoted(node),
            lambda applied: node in applied.voters,
        )
    if what == b"REMOVE":
        return (
            lambda now: now.located(addresses).without(node),
            lambda applied: bool(applied.voters) and node not in applied.everybody,
        )
    host, port, cluster_port = arguments[2:5]
    where = Address(host.decode("utf-8", "replace"), int(port), int(cluster_port))

    def add(now: Configuration) -> Configuration:
        known = now.located(addresses)
        for other, taken in known.addresses:
            if what == b"JOIN" and other == node and other in now.everybody and taken != where:
                raise ChangeRefused(
                    f"{node} is already a member, at {taken.host}:{taken.port} with cluster port "
                    f"{taken.cluster_port}: give this node another id, or first remove that member or change "
                    "its address (docs/members.md#replace-a-node)"
                )
            if other != node and other in now.everybody and (shared := _sockets(where) & _sockets(taken)):
                raise ChangeRefused(f"{where.host}:{min(shared)[1]} is an address of the member {other}")
        wanted = known.located({node: where}) if node in now.everybody else known.with_learner(node, where)
        return wanted.as_standby(node) if _wants_standby(arguments) else wanted

    def added(applied: Configuration) -> bool:
        members = applied.standbys if _wants_standby(arguments) else applied.everybody
        return node in members and {**addresses, **dict(applied.addresses)}.get(node) == where

    return add, added


def _sockets(address: Address) -> set[tuple[str, int]]:
    """Return both (host, port) of a member, in one spelling. Names are not looked up, which could block."""
    host = address.host.lower().rstrip(".")
    with contextlib.suppress(ValueError):
        host = str(ipaddress.ip_address(host))
    if host in ("localhost", "0.0.0.0"):
        host = "127.0.0.1"
    return {(host, address.port), (host, address.cluster_port)}


def _error(text: str) -> Reply:
    return OutcomeUnknown(text) if text == UNKNOWN else CommandError(text)
