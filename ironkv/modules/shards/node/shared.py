"""Runs commands that affect all shards, such as ACL SETUSER and FUNCTION LOAD, on the first shard.

ACL users, function libraries and encoding limits (such as `hash-max-listpack-entries`) are the same on all
shards. The *first shard* of the cluster holds the original, and the others copy it (`distribution`). Any node
accepts a command that changes them, checks the user's permissions, and forwards the command to the first
shard's leader. That leader runs the command, and replies once every reachable shard has the new state. So
after the reply, a client can use the new user or function on any of those shards. If a change of users has
not reached all shards, the reply is a PARTIAL error that names the missing shards, because a revoked password
still works there.

The forwarding node's permission check is not enough. A node that is cut off, or whose shard was removed,
still accepts a revoked password, so a deleted user could use that node to recreate itself on all shards. The
first shard therefore rejects a request as *stale* if the sender's users differ from its own. It also rejects
senders that are not in the slot map, and checks the permissions again.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from ironkv.errors import CommandError, NotAvailable, OutcomeUnknown
from ironkv.features.acl.authorization import refusal_from_node
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.distribution import Distribution
from ironkv.modules.shards.node.messages import Envelope, SharedRequest, SharedResponse
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.resp.replies import Reply, Status
from ironkv.server.client import REPLY_DEFERRED, Client
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.acl.permissions import permissions_of
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.scripting.function_libraries import library_exists, parse_load
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.tables.users import DEFAULT_NAME, User

SPREAD_MS: Final = 2_000.0
"""Time for which a reply waits for other shards that neither have the change nor are committing it."""
CATCH_UP_MS: Final = 2_000.0
"""Maximum time for which a request is retried after the first shard has found this node's users stale."""
RETRY_MS: Final = 200.0
"""Interval of these retries. A request is also retried as soon as this node gets new users."""
ANSWER_MS: Final = 6_000.0
"""Time without an answer after which the outcome is unknown, unless the first shard is still at work."""
REQUEST_MAX: Final = 16 << 20
"""Maximum bytes of a command. `state.tables.size_limits` would refuse a longer one anyway."""

NO_LEADER: Final = NotAvailable("TRYAGAIN the first shard, which holds users and functions, has no leader")
NO_ANSWER: Final = "UNKNOWN the first shard has not answered: the change may or may not have happened"
STALE: Final = NotAvailable("TRYAGAIN this node does not have the current users of the cluster")
NOT_IN_MAP: Final = CommandError(
    "ERR this shard was removed or is not added yet: send the command to another shard"
)
OTHER_PASSWORD: Final = CommandError(
    "NOPERM this node and the first shard require different passwords: "
    "set the same server.requirepass on all nodes"
)
PARTIAL: Final = "PARTIAL the change is stored, but these shards may still have the old users: {}"
TOO_LONG: Final = CommandError(f"ERR an ACL or FUNCTION command must not be longer than {REQUEST_MAX} bytes")


class _ForAllShards(ConsoleClient):
    """The internal client through which the leader of the first shard runs a `SharedRequest`."""

    def __init__(
        self, server: Server, envelope: Envelope, user: bytes | None, done: Callable[[bytes, int], None]
    ) -> None:
        super().__init__(server, f"{envelope.node.host}:{envelope.node.port}", 0, done)
        self.acts_for = user
        """Name of the user whose permissions apply (`SharedRequest.user`)."""
        self.user = user or DEFAULT_NAME  # for the audit log


def run_without_shards(here: Executor, client: Client, command: Command, args: Args) -> bool:
    """Run a command such as ACL SETUSER with `here`, the local executor, because the cluster has no shards.

    One request is rejected instead: a request that another shard forwarded before SHARDS DISABLE, and that
    has been waiting since for an earlier change of users to be applied. That change may have revoked the
    permissions of the request's user, and without shards nothing would check them again.
    """
    if isinstance(client, _ForAllShards):
        client.refuse(command, args, NO_LEADER)
        return True
    return here(client, command, args)


@dataclass(slots=True)
class _Asked:
    """A client's command that was sent to the first shard and has no reply yet."""

    future: ReplyFuture
    request: SharedRequest
    """The request as it was last sent."""
    user: User | None
    """The client's user when this node checked the command; None for an unchanged default user."""
    retry_until_ms: float
    retry_ms: float | None = None
    """Monotonic time at which a refused request is sent again; None while an answer is expected."""


class SharedCommands:
    """The sending side: passes the commands of this node's clients to the first shard."""

    def __init__(self, server: Server, own: OwnLog, directory: Directory, accounts: Accounts) -> None:
        self._server = server
        self._own = own
        self._directory = directory
        self._accounts = accounts
        self._scheduler = server.group.scheduler
        self._number = random.SystemRandom().getrandbits(60)
        self._asked: dict[int, _Asked] = {}
        directory.on(SharedResponse, self._on_response)

    def run(self, here: Executor, client: Client, command: Command, args: Args) -> bool:
        """Send a command to the first shard, or run it with the executor `here`. This is an `Executor`."""
        if isinstance(client, _ForAllShards):
            return self._run_here(here, client, command, args)
        if client.pending:
            return False
        if sum(map(len, args)) > REQUEST_MAX:
            client.reply(TOO_LONG)
            return True
        # The check also replaces passwords by their hashes, so no password is sent to the other shard.
        error = self._server.admission.argument_error(command, args)
        if error is not None:
            client.reply(error)
        else:
            client.wait_for(self.submit(client, args))
        return True

    def _run_here(self, here: Executor, client: _ForAllShards, command: Command, args: Args) -> bool:
        """On the first shard, run a forwarded command with the executor `here`, if its user may run it.

        Returns False if the command must wait until an earlier change of users is applied
        (`server.writes.UserChanges`). This method is then called again, and checks the permission against the
        changed users.
        """
        if not self._server.group.leading:
            client.refuse(command, args, self._server.group.redirects.not_leader())
            return True
        if client.acts_for is not None:
            permissions = permissions_of(self._accounts.user(client.acts_for) or User(client.acts_for))
            if (refusal := refusal_from_node(permissions, command, args)) is not None:
                client.refuse(command, args, refusal[0])
                return True
        return here(client, command, args)

    def submit(self, client: Client, args: Args) -> ReplyFuture:
        """Send a valid command to the first shard, and return its future reply."""
        name = None if isinstance(client, ConsoleClient) else client.user
        passwords: tuple[bytes, ...] = ()
        if name == DEFAULT_NAME and (default := self._accounts.user(DEFAULT_NAME)) is not None:
            passwords = default.passwords
        request = SharedRequest(0, args, user=name, passwords=passwords)
        future = ReplyFuture()
        future.waits = False
        asked = _Asked(future, request, self._user_of(request), self._scheduler.monotonic_ms() + CATCH_UP_MS)
        self._scheduler.call_later(ANSWER_MS / 1000, partial(self._give_up, asked))
        self._send(asked)  # last, or an exception would deny a command that runs
        return future

    def _user_of(self, request: SharedRequest) -> User | None:
        return None if request.user is None else self._own.group.keyspace.tables.users.get(request.user)

    def _send(self, asked: _Asked) -> None:
        """Send a request to the first shard, with a new request number for each retry.

        A request is retried after the first shard has rejected it as stale, and replies are matched to
        requests by number. If the retry had the same number, a late duplicate of the rejection would look
        like the reply to the retry. That would cause yet another retry, and the command could run twice.
        """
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
        if response.is_stale:
            # The command has not run. A healthy node gets the current users within moments, so try again.
            asked.retry_ms = self._scheduler.monotonic_ms() + RETRY_MS
            self._own.wake()
        elif response.reply is None:
            self._resolve(response.number, NO_LEADER)
        else:
            self._resolve(response.number, _decoded(response.reply))

    def poll(self) -> None:
        """Retry the requests that the first shard has rejected because this node's users were out of date.

        The client gets TRYAGAIN instead if the retries have gone on for `CATCH_UP_MS`. It also does if the
        client's ACL user has been modified since the request arrived, because the permission check is then
        out of date.
        """
        now = self._scheduler.monotonic_ms()
        for number, asked in [*self._asked.items()]:
            if asked.retry_ms is None:
                continue
            if now >= asked.retry_until_ms or self._user_of(asked.request) != asked.user:
                self._resolve(number, STALE)
            elif now >= asked.retry_ms or asked.request.users != self._own.shared.users_digest:
                self._send(asked)

    def close(self) -> None:
        """Answer all waiting clients, because no response can arrive any more."""
        for number, asked in [*self._asked.items()]:
            self._resolve(number, OutcomeUnknown(NO_ANSWER) if asked.retry_ms is None else STALE)

    def _give_up(self, asked: _Asked) -> None:
        first = self._own.sharding.map.shards[0].name
        if asked.request.number in self._asked and self._directory.is_committing(first):
            self._scheduler.call_later(ANSWER_MS / 1000, partial(self._give_up, asked))
        else:
            self._resolve(asked.request.number, OutcomeUnknown(NO_ANSWER))

    def _resolve(self, number: int, reply: Reply) -> None:
        if (asked := self._asked.pop(number, None)) is not None:
            # The timer of `_give_up` still refers to the request. Do not let it keep a large library alive.
            asked.request = replace(asked.request, args=[])
            asked.future.resolve(reply)


class _Unsent(NamedTuple):
    """A reply that is deferred until the other shards have the change, or until `until_ms`."""

    send: Callable[[], None]
    until_ms: float


class FirstShardCommands:
    """The receiving side: runs the commands of all shards, if this node leads the first shard."""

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
        self._running: list[Client] = []
        """Clients of proxies whose command has not been answered yet. Their output is deferred."""
        self._deferred_clients: set[Client] = set()
        """These clients, and those whose reply is in `_unsent`."""
        self._loaded: set[tuple[str, bytes]] = set()
        """(Shard name, library text) of each library that a shard's clients have loaded under this leader."""
        server.group.events.role_changed.subscribe(self._loaded.clear)
        directory.on(SharedRequest, self._on_request)

    def run_recorded(self, here: Executor, client: Client, command: Command, args: Args) -> bool:
        """Run a command that a proxy has sent directly to the first shard, on the proxy's own connection.

        Commands that affect all shards normally run on an internal client. But the cluster records the writes
        of each proxy connection, so that the proxy can ask after a failover whether a write was applied. A
        write of an internal client would be missing from that record, and the proxy would send it a second
        time. As for other clients, the reply is delayed until the other shards have the change.
        """
        if client.pending or self._waits_for_previous_reply(client) or not here(client, command, args):
            return False
        if command.changes_users:  # `after_spreading` delays that reply
            return True
        client.pause_reading(REPLY_DEFERRED)
        self._deferred_clients.add(client)
        self._running.append(client)
        self._own.wake()
        return True

    def after_spreading(self, future: ReplyFuture) -> ReplyFuture:
        """Return a future for the reply to a change of users, which waits for the other shards."""
        deferred = ReplyFuture()
        deferred.waits = False

        def on_reply(reply: Reply) -> None:
            if isinstance(reply, Exception) or self._own.is_closed:
                deferred.resolve(reply)
            else:
                self._defer(partial(send, reply, self._server.group.machine.applied))

        def send(reply: Reply, index: int) -> None:
            names = [] if self._own.is_closed else self._distribution.unreached(index)
            deferred.resolve(CommandError(PARTIAL.format(", ".join(names))) if names else reply)

        future.then(on_reply)
        return deferred

    def _defer(self, send: Callable[[], None]) -> None:
        """Call `send` once all reachable shards have the current shared state, or after `SPREAD_MS`."""
        self._unsent.append(_Unsent(send, self._scheduler.monotonic_ms() + SPREAD_MS))
        self._own.wake()

    def _waits_for_previous_reply(self, client: Client) -> bool:
        """Suspend a client whose output is still deferred for its previous command."""
        if client not in self._deferred_clients:
            return False
        client.suspend(self)
        return True

    def _release(self, client: Client) -> None:
        self._deferred_clients.discard(client)
        client.resume_reading(REPLY_DEFERRED)
        if client.waits_for is self:
            client.resume()
        client.schedule_flush()
        self._server.group.wake()

    def _answer(
        self, envelope: Envelope, request: SharedRequest, reply: bytes | None, *, is_stale: bool = False
    ) -> None:
        self._own.shared_requests.discard(request.number)
        self._directory.send([envelope.node], SharedResponse(request.number, reply, is_stale))

    def _on_request(self, envelope: Envelope, request: SharedRequest) -> None:
        if not (self._own.leads and self._own.sharding.is_first and _is_shared(request.args)):
            self._answer(envelope, request, None)
        elif not self._directory.is_from(envelope, envelope.shard):
            self._answer(envelope, request, NOT_IN_MAP.wire)
        elif not (self._is_member(envelope) and request.users == self._own.shared.users_digest):
            self._answer(envelope, request, STALE.wire, is_stale=True)
        elif not self._asks_for_same_password(request):
            self._answer(envelope, request, OTHER_PASSWORD.wire)
        else:
            self._own.shared_requests.add(request.number)
            done = partial(self._on_reply, envelope, request)
            _ForAllShards(self._server, envelope, request.user, done).run(request.args)

    def _is_member(self, envelope: Envelope) -> bool:
        """Return whether the sending node is still a member of its shard.

        A node that was removed from its shard may not know this yet, and may still forward commands.
        """
        shard = self._own.sharding.map.by_name[envelope.shard]
        return any(member.id == envelope.node.id for member in self._directory.members(shard))

    def _asks_for_same_password(self, request: SharedRequest) -> bool:
        """Return whether the forwarding node requires a password for `default` that is also valid here.

        Identical ACL users do not guarantee this, because `server.requirepass` is a setting of each
        shard. Without this check, one shard without a password would let anybody change the users of all
        shards. One password in common is enough, so that passwords can be rotated node by node. The check
        passes if the request is from another user, or if this node requires no password.
        """
        default = self._accounts.user(DEFAULT_NAME)
        if request.user != DEFAULT_NAME or default is None or not default.passwords:
            return True
        return not set(default.passwords).isdisjoint(request.passwords)

    def _on_reply(self, envelope: Envelope, request: SharedRequest, reply: bytes, database: int) -> None:
        if reply.startswith(b"-NOTLEADER "):  # this node has stepped down while the request waited
            self._answer(envelope, request, None)
            return
        reply = self._second_load(envelope.shard, request.args, reply) or reply
        if find(request.args).changes_users:  # `after_spreading` has delayed that reply
            self._answer(envelope, request, reply)
        else:
            self._defer(partial(self._answer, envelope, request, reply))

    def _second_load(self, shard: str, args: Args, reply: bytes) -> bytes | None:
        """Return Redis's "already exists" error if `args` repeats a FUNCTION LOAD, or else None.

        `shard` is the shard to which the client has sent the command, and `reply` is the result of running
        it. A cluster client sends FUNCTION LOAD to every shard, and all those copies are forwarded to the
        first shard. So loading an identical library again must normally succeed. Only a second load through
        the same shard is a real repetition, which Redis rejects unless it has the option REPLACE.
        """
        texts = {library.text for library in self._server.group.keyspace.tables.libraries}
        self._loaded -= {each for each in self._loaded if each[1] not in texts}
        if find(args).name != "FUNCTION|LOAD":
            return None
        name = _decoded(reply)
        if not isinstance(name, bytes):  # the command has failed
            return None
        if (shard, args[-1]) in self._loaded and not parse_load(args):
            return library_exists(name).wire
        self._loaded.add((shard, args[-1]))
        return None

    def poll(self) -> None:
        """Send the deferred replies once all reachable shards have the change, or `SPREAD_MS` has passed."""
        for client in [*self._running]:
            if client.lost or not (client.pending or client.future):
                self._running.remove(client)
                self._defer(partial(self._release, client))
        if self._unsent:
            lagging = self._distribution.lagging()
            now = self._scheduler.monotonic_ms()
            if any(map(self._directory.is_committing, lagging)):
                self._unsent = [each._replace(until_ms=now + SPREAD_MS) for each in self._unsent]
            while self._unsent and (not lagging or now >= self._unsent[0].until_ms):
                self._unsent.pop(0).send()

    def close(self) -> None:
        """Send the deferred replies, because there is no other shard to wait for."""
        self._server.group.events.role_changed.unsubscribe(self._loaded.clear)
        while self._running:
            self._release(self._running.pop())
        while self._unsent:
            self._unsent.pop(0).send()


def _is_shared(args: Args) -> bool:
    try:
        return bool(args) and (find(args).for_all_shards or find(args).name == "ACL|SAVE")
    except CommandError:  # the other node runs a newer version
        return False


def _decoded(wire: bytes) -> Reply:
    """Decode the RESP2 reply of a shared command, which is never a collection."""
    line, _, rest = wire[1:].partition(b"\r\n")
    match wire[:1]:
        case b"+":
            return Status(line)
        case b":":
            return int(line)
        case b"$":
            return rest[:-2]
        case b"-":
            return CommandError(line.decode("utf-8", "surrogateescape"))
    return OutcomeUnknown(NO_ANSWER)
