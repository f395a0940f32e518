"""CLIENT INFO, LIST, KILL and UNBLOCK: show, close and unblock clients."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.pubsub.subscriptions import Subscriptions
from ironkv.interruption import interruptible
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import NULL_ARRAY, OK, Reply, Verbatim
from ironkv.server.client import Client
from ironkv.server.client_line import line_of
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.commands.arguments import INT64_MAX, integer, integer_between
from ironkv.state.commands.blocking import UNBLOCKED
from ironkv.state.commands.containers import wrong_subcommand
from ironkv.state.commands.table import Args

TYPES: Final = {b"NORMAL": "normal", b"MASTER": "master", b"REPLICA": "replica", b"SLAVE": "replica",
                b"PUBSUB": "pubsub"}  # fmt: skip
"""Client types by option. Only `normal` and `pubsub` occur, because nodes connect to the cluster port."""


class _Filter(NamedTuple):
    """Filter of a CLIENT KILL."""

    id: int = 0
    address: str | None = None
    local_address: str | None = None
    kind: str | None = None
    user: bytes | None = None
    skip_me: bool = True
    age_s: int = 0
    """Minimum age of the connection in seconds."""

    def matches(self, other: Client, me: Client) -> bool:
        return (
            (not self.id or other.id == self.id)
            and self.address in (None, other.address)
            and self.local_address in (None, other.local_address)
            and self.kind in (None, _type_of(other))
            and self.user in (None, other.user)
            and me.clients.group.cron.now_s - other.created >= self.age_s
            and not (self.skip_me and other is me)
        )


class ClientList(Feature):
    """Commands about the clients of this node."""

    def __init__(self, server: Server, accounts: Accounts) -> None:
        super().__init__(server)
        self._accounts = accounts

    @serves("CLIENT|INFO")
    def client_info(self, client: Client, args: Args) -> Reply:
        return _listing([client], client, args)

    @serves("CLIENT|LIST")
    @interruptible
    def client_list(self, client: Client, args: Args) -> Reply:
        """CLIENT LIST [TYPE NORMAL | MASTER | REPLICA | PUBSUB] [ID client-id [client-id ...]]."""
        clients = self.server.clients.by_id
        shown: Iterable[Client]
        option = args[2].upper() if len(args) > 3 else b""
        if len(args) == 2:
            shown = clients.values()
        elif option == b"TYPE" and len(args) == 4:
            kind = _client_type(args[3])
            shown = [other for other in clients.values() if _type_of(other) == kind]
        elif option == b"ID":
            ids = [integer(text, "ERR Invalid client ID") for text in args[3:]]
            shown = [clients[number] for number in ids if number in clients]
        else:
            raise CommandSyntaxError
        return _listing(shown, client, args)

    @serves("CLIENT|KILL")
    def client_kill(self, client: Client, args: Args) -> Reply:
        """Close connections, and return their number.

        CLIENT KILL ip:port | [ID client-id] [TYPE type] [USER user] [ADDR ip:port] [LADDR ip:port]
        [SKIPME yes|no] [MAXAGE maxage]
        """
        if len(args) == 3:
            if not self._kill(client, _Filter(address=decode_text(args[2]), skip_me=False)):
                raise CommandError("ERR No such client")
            return OK
        return self._kill(client, self._filter(args[2:]))

    def _filter(self, options: list[bytes]) -> _Filter:
        found = _Filter()
        for position in range(0, len(options), 2):
            pair = options[position : position + 2]
            if len(pair) < 2:
                raise CommandSyntaxError
            found = self._with_option(found, pair[0].upper(), pair[1])
        return found

    def _with_option(self, found: _Filter, option: bytes, value: bytes) -> _Filter:
        match option:
            case b"ID":
                id_ = integer_between(value, 1, INT64_MAX, "ERR client-id should be greater than 0")
                return found._replace(id=id_)
            case b"TYPE":
                return found._replace(kind=_client_type(value))
            case b"ADDR":
                return found._replace(address=decode_text(value))
            case b"LADDR":
                return found._replace(local_address=decode_text(value))
            case b"USER" if self._accounts.user(value) is not None:
                return found._replace(user=value)
            case b"USER":
                raise CommandError(f"ERR No such user '{decode_text(value)}'")
            case b"MAXAGE":
                return found._replace(age_s=_age(value))
            case b"SKIPME" if value.upper() in (b"YES", b"NO"):
                return found._replace(skip_me=value.upper() == b"YES")
        raise CommandSyntaxError

    def _kill(self, client: Client, wanted: _Filter) -> int:
        """Close the matching connections and return their number. This connection closes after its reply."""
        matching = [other for other in self.server.clients.by_id.values() if wanted.matches(other, client)]
        for other in matching:
            if other is client:
                client.close_after_replies()
            else:
                other.kill()
        return len(matching)

    @serves("CLIENT|UNBLOCK")
    def client_unblock(self, client: Client, args: Args) -> Reply:
        """CLIENT UNBLOCK client-id [TIMEOUT | ERROR]: reply 1 if the client was blocked, else 0."""
        if len(args) > 4:
            raise wrong_subcommand(args)
        reason = args[3].upper() if len(args) == 4 else b"TIMEOUT"
        if reason not in (b"TIMEOUT", b"ERROR"):
            raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
        other = self.server.clients.by_id.get(integer(args[2]))
        if other is None:
            return 0
        reply = CommandError(UNBLOCKED) if reason == b"ERROR" else NULL_ARRAY
        return 1 if other.unblock(reply) else 0


def _type_of(client: Client) -> str:
    return "normal" if client.state(Subscriptions) is None else "pubsub"


def _client_type(text: bytes) -> str:
    kind = TYPES.get(text.upper())
    if kind is None:
        raise CommandError(f"ERR Unknown client type '{decode_text(text)}'")
    return kind


@interruptible
def _listing(clients: Iterable[Client], me: Client, args: Args) -> Verbatim:
    now = me.clients.group.cron.now_s
    asked = _encoded_size(args)
    return Verbatim(
        b"".join(line_of(client, now, asked if client is me else 0) + b"\n" for client in clients)
    )


def _age(text: bytes) -> int:
    age_s = integer(text, "ERR maxage is not an integer or out of range")
    if age_s < 1:
        raise CommandError("ERR maxage should be greater than 0")
    return age_s


@interruptible
def _encoded_size(args: Args) -> int:
    """Return the size in bytes of a request on the wire."""
    return len(b"*%d\r\n" % len(args)) + sum(len(b"$%d\r\n" % len(arg)) + len(arg) + 2 for arg in args)
