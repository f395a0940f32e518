"""Shared commands: users, functions and encoding limits are changed by the first shard, for all shards.

Any node takes such a command, checks the user's permissions, and sends it to the leader of the first shard.
That node runs it, and replies once all shards that it can reach have recorded the new state.

The sender's check is not enough. A node that is cut off, or whose shard was removed, still accepts a revoked
password, and with one such command a deleted user could create itself again on all shards. So the first shard
refuses a sender that is not in the map or has other users, and then checks the user's permissions itself.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from ironkv.errors import CommandError, NotAvailable, OutcomeUnknown
from ironkv.features.acl.authorization import refusal_from_node
from ironkv.features.shards.directory import Directory
from ironkv.features.shards.distribution import Distribution
from ironkv.features.shards.messages import Envelope, SharedRequest, SharedResponse
from ironkv.features.shards.own_log import OwnLog
from ironkv.resp.replies import Reply, Status
from ironkv.server.client import Client
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import Step
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.scripting.function_libraries import library_exists, parse_load
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.tables.users import DEFAULT_NAME, User

SPREAD_MS: Final = 2_000.0
"""Maximum time for which a reply waits for the other shards."""
CATCH_UP_MS: Final = 2_000.0
"""Maximum time for which a refused request waits for its node to get the current users."""
RETRY_MS: Final = 200.0
"""Interval at which such a request is sent again, unless its node gets other users sooner."""
ANSWER_MS: Final = 6_000.0
"""Time after which a command without an answer has an unknown outcome."""
REQUEST_MAX: Final = 16 << 20
"""Maximum bytes of a command. A longer one could not pass `state.tables.size_limits`."""

NO_LEADER: Final = NotAvailable("TRYAGAIN the first shard, which holds users and functions, has no leader")
NO_ANSWER: Final = "UNKNOWN the first shard has not answered: the change may or may not have happened"
STALE: Final = NotAvailable("TRYAGAIN this node does not have the current users of the cluster")
NOT_IN_MAP: Final = CommandError("ERR this shard is not part of the cluster: send the command to another one")
OTHER_PASSWORD: Final = CommandError(
    "NOPERM this node does not ask for the password of the first shard: "
    "set the same server.requirepass on all nodes"
)
TOO_LONG: Final = CommandError(f"ERR a change of users or functions may have {REQUEST_MAX} bytes at most")


class _ForAllShards(ConsoleClient):
    """Client with which the leader of the first shard runs a request."""

    def __init__(
        self, server: Server, envelope: Envelope, user: bytes | None, done: Callable[[bytes, int], None]
    ) -> None:
        super().__init__(server, f"{envelope.node.host}:{envelope.node.port}", 0, done)
        self.acts_for = user
        """`SharedRequest.user`."""
        self.user = user or DEFAULT_NAME  # for the audit log


@dataclass(slots=True)
class _Asked:
    """Command of a client of this node that has no reply yet."""

    future: ReplyFuture
    request: SharedRequest
    """The request as it was last sent."""
    user: User | None
    """The client's user when this node checked the command; None for an unchanged default user."""
    retry_until_ms: float
    retry_ms: float | None = None
    """Time at which a refused request is sent again; None while its answer is due."""


class SharedCommands:
    """Requests of this node's clients."""

    def __init__(self, server: Server, own: OwnLog, directory: Directory, accounts: Accounts) -> None:
        self._server = server
        self._own = own
        self._directory = directory
        self._accounts = accounts
        self._scheduler = server.group.scheduler
        self._number = random.SystemRandom().getrandbits(60)
        self._asked: dict[int, _Asked] = {}
        directory.on(SharedResponse, self._on_response)

    def run(self, here: Step, client: Client, command: Command, args: Args) -> bool:
        """Send a command to the first shard, or run the step `here` for it. This is a `Step`."""
        if isinstance(client, _ForAllShards):
            return self._run_here(here, client, command, args)
        if client.pending:
            return False
        if sum(map(len, args)) > REQUEST_MAX:
            client.reply(TOO_LONG)
        elif (
            error := self._server.admission.complaint(command, args)
        ) is not None:  # it also hashes passwords
            client.reply(error)
        else:
            client.wait_for(self.submit(client, args))
        return True

    def _run_here(self, here: Step, client: _ForAllShards, command: Command, args: Args) -> bool:
        """Run a request at the first shard, if its user may send it now.

        A request that waits behind a change of users (`server.writes.UserChanges`) passes here again.
        """
        if client.acts_for is not None:
            permissions = permissions_of(self._accounts.user(client.acts_for) or User(client.acts_for))
            if (refusal := refusal_from_node(permissions, command, args)) is not None:
                client.refuse(command, args, refusal[0])
                return True
        return here(client, command, args)

    def submit(self, client: Client, args: Args) -> ReplyFuture:
        """Send a valid command to the first shard, and return its future reply."""
        name = None if isinstance(client, ConsoleClient) else client.user
        default = self._accounts.user(DEFAULT_NAME) if name == DEFAULT_NAME else None
        request = SharedRequest(0, args, user=name, passwords=default.passwords if default else ())
        future = ReplyFuture()
        future.waits = False
        asked = _Asked(future, request, self._user_of(request), self._scheduler.steady_ms() + CATCH_UP_MS)
        self._send(asked)
        self._scheduler.call_later(ANSWER_MS / 1000, partial(self._give_up, asked))
        return future

    def _user_of(self, request: SharedRequest) -> User | None:
        return None if request.user is None else self._own.group.keyspace.users.get(request.user)

    def _send(self, asked: _Asked) -> None:
        """Send a request under a new number, so that a late refusal cannot start a second attempt."""
        self._asked.pop(asked.request.number, None)
        self._number += 1
        asked.request = replace(asked.request, number=self._number, users=self._own.shared.users_digest)
        asked.retry_ms = None
        self._asked[asked.request.number] = asked
        self._directory.to_leader(self._own.sharding.map.shards[0], asked.request)

    def _on_response(self, envelope: Envelope, response: SharedResponse) -> None:
        asked = self._asked.get(response.number)
        if asked is None:
            return
        if response.is_stale:  # nothing has happened, and a healthy node is only a moment behind
            asked.retry_ms = self._scheduler.steady_ms() + RETRY_MS
            self._own.wake()
        else:
            self._resolve(response.number, NO_LEADER if response.reply is None else _decoded(response.reply))

    def poll(self) -> None:
        """Send refused requests again, unless their users have changed since this node checked them."""
        now = self._scheduler.steady_ms()
        for number, asked in [*self._asked.items()]:
            if asked.retry_ms is None:
                continue
            if now >= asked.retry_until_ms or self._user_of(asked.request) != asked.user:
                self._resolve(number, STALE)
            elif now >= asked.retry_ms or asked.request.users != self._own.shared.users_digest:
                self._send(asked)

    def _give_up(self, asked: _Asked) -> None:
        self._resolve(asked.request.number, OutcomeUnknown(NO_ANSWER))

    def _resolve(self, number: int, reply: Reply) -> None:
        if (asked := self._asked.pop(number, None)) is not None:
            asked.request = replace(asked.request, args=[])  # its timer would keep a library for `ANSWER_MS`
            asked.future.resolve(reply)


class _Unsent(NamedTuple):
    """Reply that waits for the other shards."""

    send: Callable[[], None]
    until_ms: float


class FirstShardCommands:
    """Requests that this node runs as leader of the first shard."""

    def __init__(
        self,
        server: Server,
        own: OwnLog,
        directory: Directory,
        accounts: Accounts,
        distribution: Distribution,
    ) -> None:
        self._server = server
        self._own = own
        self._directory = directory
        self._accounts = accounts
        self._distribution = distribution
        self._scheduler = server.group.scheduler
        self._unsent: list[_Unsent] = []
        self._loaded: set[tuple[str, bytes]] = set()
        """Name of a shard, and text of a library that its clients have loaded under this leader."""
        server.group.events.role_changed.subscribe(self._loaded.clear)
        directory.on(SharedRequest, self._on_request)

    def _answer(
        self, envelope: Envelope, request: SharedRequest, reply: bytes | None, *, is_stale: bool = False
    ) -> None:
        self._directory.send([envelope.node], SharedResponse(request.number, reply, is_stale))

    def _on_request(self, envelope: Envelope, request: SharedRequest) -> None:
        if not (self._own.leads and self._own.sharding.is_first and _is_shared(request.args)):
            self._answer(envelope, request, None)
        elif not self._directory.is_from(envelope, envelope.shard):
            self._answer(envelope, request, NOT_IN_MAP.wire)
        elif not (self._is_member(envelope) and self._has_current_users(envelope, request)):
            self._answer(envelope, request, STALE.wire, is_stale=True)
        elif not self._asks_for_same_password(request):
            self._answer(envelope, request, OTHER_PASSWORD.wire)
        else:
            done = partial(self._on_reply, envelope, request)
            _ForAllShards(self._server, envelope, request.user, done).run(request.args)

    def _is_member(self, envelope: Envelope) -> bool:
        """Return whether the sender belongs to its shard. A node may not know that it was removed."""
        shard = self._own.sharding.map.by_name[envelope.shard]
        return any(member.id == envelope.node.id for member in self._directory.members(shard))

    def _has_current_users(self, envelope: Envelope, request: SharedRequest) -> bool:
        """Return whether the sender has checked the command with the users that this node has."""
        if request.users:
            return request.users == self._own.shared.users_digest
        heard = self._directory.fresh(envelope.shard)  # for a node of 0.3, only its leader can tell
        if heard is None or envelope.node.id in heard.heartbeat.offline:
            return False
        return heard.heartbeat.shared == self._own.shared.digest

    def _asks_for_same_password(self, request: SharedRequest) -> bool:
        """Return whether the sender's settings protect the default user as those of this node do.

        Equal users do not show this: `server.requirepass` is no part of them. During a rotation, two nodes
        have one password in common.
        """
        default = self._accounts.user(DEFAULT_NAME)
        if request.user != DEFAULT_NAME or default is None or not default.passwords:
            return True
        return not set(default.passwords).isdisjoint(request.passwords)

    def _on_reply(self, envelope: Envelope, request: SharedRequest, reply: bytes, database: int) -> None:
        reply = self._second_load(envelope.shard, request.args, reply) or reply
        send = partial(self._answer, envelope, request, reply)
        self._unsent.append(_Unsent(send, self._scheduler.steady_ms() + SPREAD_MS))
        self._own.wake()

    def _second_load(self, shard: str, args: Args, reply: bytes) -> bytes | None:
        """Return the error of Redis if a shard's clients have just loaded the same library a second time.

        The handler accepts that, because it cannot tell it from the copy that a client sends to each shard.
        """
        texts = {library.text for library in self._server.group.keyspace.libraries}
        self._loaded -= {each for each in self._loaded if each[1] not in texts}
        if find(args).name != "FUNCTION|LOAD" or not isinstance(name := _decoded(reply), bytes):
            return None
        if (shard, args[-1]) in self._loaded and not parse_load(args):
            return library_exists(name).wire
        self._loaded.add((shard, args[-1]))
        return None

    def poll(self) -> None:
        """Send the replies that no shard delays any longer."""
        if self._unsent:
            is_spread = not self._distribution.lagging()
            now = self._scheduler.steady_ms()
            while self._unsent and (is_spread or now >= self._unsent[0].until_ms):
                self._unsent.pop(0).send()


def _is_shared(args: Args) -> bool:
    try:
        return bool(args) and find(args).for_all_shards
    except CommandError:  # the other node runs a newer version
        return False


def _decoded(wire: bytes) -> Reply:
    """Return the reply of a shared command, which is never a collection."""
    line, _, rest = wire[1:].partition(b"\r\n")
    match wire[:1]:
        case b"+":
            return Status(line)
        case b":":
            return int(line)
        case b"$":
            return rest[:-2]
        case b"-" if line.startswith(b"MOVED "):
            return NO_LEADER
        case b"-":
            return CommandError(line.decode("utf-8", "surrogateescape"))
    return OutcomeUnknown(NO_ANSWER)
