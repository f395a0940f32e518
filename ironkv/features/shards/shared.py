"""Shared commands: users, functions and encoding limits are changed by the first shard, for all shards.

Any node takes such a command, checks the user's permissions, and sends it to the leader of the first shard.
That node runs it, and replies once all shards that it can reach have recorded the new state.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.scripting.function_libraries import library_exists, parse_load
from ironkv.commands.table import Args, Command, find
from ironkv.errors import CommandError, NotAvailable, OutcomeUnknown
from ironkv.features.shards.directory import Directory
from ironkv.features.shards.messages import Envelope, Request, Response
from ironkv.features.shards.own_log import OwnLog
from ironkv.keyspace.users import User
from ironkv.resp.replies import Reply, Status
from ironkv.server.client import Client
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import Step

SPREAD_MS: Final = 2_000.0
"""Maximum time for which a reply waits for the other shards."""
ANSWER_MS: Final = 6_000.0
"""Time after which a command without an answer has an unknown outcome."""
RETRY_MS: Final = 50.0
"""Interval at which a node that lacks the newest users asks again, for `SPREAD_MS` at most."""
STALE: Final = NotAvailable("TRYAGAIN this node does not have the current users of the cluster")
NOT_IN_MAP: Final = CommandError("ERR this shard is not part of the cluster: send the command to another one")
NO_LEADER: Final = NotAvailable("TRYAGAIN the first shard, which holds users and functions, has no leader")
NO_ANSWER: Final = "UNKNOWN the first shard has not answered: the change may or may not have happened"


class _ForAllShards(ConsoleClient):
    """Client with which the leader of the first shard runs a request."""


class _Asked(NamedTuple):
    """Command of a client of this node that has no reply yet."""

    future: ReplyFuture
    args: Args
    name: bytes
    """Name of the client's user."""
    user: User | None
    """That user when this node checked the command; None for a default user that was never changed."""
    retry_until_ms: float


class _Unsent(NamedTuple):
    """Reply that waits for the other shards."""

    send: Callable[[], None]
    until_ms: float


class SharedCommands:
    """Requests of this node's clients, and those that it runs as leader of the first shard."""

    def __init__(self, server: Server, own: OwnLog, directory: Directory) -> None:
        self._server, self._own, self._directory = server, own, directory
        self._scheduler = server.group.scheduler
        self._number = random.SystemRandom().getrandbits(60)
        self._asked: dict[int, _Asked] = {}
        self._unsent: list[_Unsent] = []
        self._loaded: set[tuple[str, bytes]] = set()
        """Name of a shard, and text of a library that its clients have loaded under this leader."""
        server.group.events.role_changed.subscribe(self._loaded.clear)
        directory.on(Request, self._on_request)
        directory.on(Response, self._on_response)

    def run(self, here: Step, client: Client, command: Command, args: Args) -> bool:
        """Send a command to the first shard, or run the step `here` for it. This is a `Step`."""
        if isinstance(client, _ForAllShards):
            return here(client, command, args)
        if client.pending:
            return False
        if (error := self._server.admission.complaint(command, args)) is not None:  # it also hashes passwords
            client.reply(error)
        else:
            client.wait_for(self.submit(client, args))
        return True

    def submit(self, client: Client, args: Args) -> ReplyFuture:
        """Send a valid command to the first shard, and return its future reply."""
        self._number = number = self._number + 1
        future = ReplyFuture()
        future.waits = False
        user = self._server.group.keyspace.users.get(client.user)
        until_ms = self._scheduler.steady_ms() + SPREAD_MS
        self._asked[number] = _Asked(future, args, client.user, user, until_ms)
        self._ask(number)
        self._scheduler.call_later(
            ANSWER_MS / 1000, partial(self._resolve, number, OutcomeUnknown(NO_ANSWER))
        )
        return future

    def _ask(self, number: int) -> None:
        """Send a request, unless its user has changed since this node checked it."""
        if (asked := self._asked.get(number)) is None:
            return
        if self._server.group.keyspace.users.get(asked.name) != asked.user:
            self._resolve(number, STALE)
        else:
            request = Request(number, asked.args, self._own.users_digest())
            self._directory.to_leader(self._own.sharding.map.shards[0], request)

    def _on_response(self, envelope: Envelope, response: Response) -> None:
        if (asked := self._asked.get(response.number)) is None:
            return
        if response.reply is None:
            self._resolve(response.number, NO_LEADER)
        elif response.is_stale and self._scheduler.steady_ms() < asked.retry_until_ms:
            # Nothing has happened, and a healthy node is only a moment behind.
            self._scheduler.call_later(RETRY_MS / 1000, partial(self._ask, response.number))
        else:
            self._resolve(response.number, _decoded(response.reply))

    def _resolve(self, number: int, reply: Reply) -> None:
        if (asked := self._asked.pop(number, None)) is not None:
            asked.future.resolve(reply)

    # -- at the first shard

    def _on_request(self, envelope: Envelope, request: Request) -> None:
        def send(reply: bytes | None, *, is_stale: bool = False) -> None:
            self._directory.send([envelope.node], Response(request.number, reply, is_stale))

        def done(reply: bytes, database: int) -> None:
            reply = self._second_load(envelope.shard, request.args, reply) or reply
            self._unsent.append(_Unsent(partial(send, reply), self._scheduler.steady_ms() + SPREAD_MS))
            self._own.wake()

        if not (self._own.leads and self._own.sharding.is_first and _is_shared(request.args)):
            send(None)
        elif not self._directory.is_from(envelope, envelope.shard):
            send(NOT_IN_MAP.wire)
        elif not self._has_current_users(envelope, request):
            send(STALE.wire, is_stale=True)
        else:
            address = f"{envelope.node.host}:{envelope.node.port}"
            _ForAllShards(self._server, address, 0, done).run(request.args)

    def _has_current_users(self, envelope: Envelope, request: Request) -> bool:
        """Return whether the sender has checked the command with the users that this node has."""
        if request.users:
            return request.users == self._own.users_digest()
        heard = self._directory.fresh(envelope.shard)  # for a node of 0.3, only its leader can tell
        if heard is None or envelope.node.id in heard.heartbeat.offline:
            return False
        return heard.heartbeat.shared == self._own.shared_digest()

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
            digest, now = self._own.shared_digest(), self._scheduler.steady_ms()
            heard = [self._directory.fresh(shard.name) for shard in self._own.sharding.map.shards[1:]]
            is_spread = all(each is None or each.heartbeat.shared == digest for each in heard)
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
