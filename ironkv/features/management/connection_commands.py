"""Connection commands: HELLO, AUTH, PING, SELECT, RESET, and CLIENT for the client's own connection."""

from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.cluster.discovery import may_discover
from ironkv.features.cluster.status import is_master
from ironkv.features.management.no_touch import NoTouch
from ironkv.features.pubsub.subscriptions import Subscriptions
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, PONG, Reply, Status
from ironkv.server.client import Client, ReplyMode
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.admin.modules import described_modules
from ironkv.state.commands.arguments import database_index, integer
from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.commands.slot_checks import ONE_DATABASE
from ironkv.state.commands.table import Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.tables.users import DEFAULT_NAME

LOGS_IN: Final = OwnTrait("logs_in")
"""Marks a command that may check a password. A node with possibly outdated users first catches up."""

_WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."
_NO_PASSWORD: Final = (
    "ERR AUTH <password> called without any password configured for the default user. "
    "Are you sure your configuration is correct?"
)
_RESET: Final = Status(b"RESET")
_HELLO_FIRST: Final = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
    "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at the "
    "same time"
)
_PRINTABLE: Final = bytes(range(33, 127))
_NAME_REFUSED: Final = "cannot contain spaces, newlines or special characters."


class ConnectionCommands(Feature):
    """Commands by which a client reads and changes its own connection state."""

    def __init__(self, server: Server, authorizer: Authorizer) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self.wrap(self._run_login, lambda command: LOGS_IN in command.own_traits)

    @serves("PING")
    def ping(self, client: Client, args: Args) -> Reply:
        """PING [message]."""
        if len(args) > 2:
            raise CommandError("ERR wrong number of arguments for 'ping' command")
        if client.proto == 2 and client.state(Subscriptions) is not None:  # it expects a message's form
            return [b"pong", args[1] if len(args) == 2 else b""]
        return args[1] if len(args) == 2 else PONG

    @serves("HELLO")
    def hello(self, client: Client, args: Args) -> Reply:
        """HELLO [protover [AUTH username password] [SETNAME clientname]]."""
        proto = _protocol(args[1]) if len(args) > 1 else client.proto
        login, name = _options_of_hello(args)
        if login is not None:
            self._authenticate(client, *login)
        if not client.authenticated and not may_discover(client):
            raise CommandError(_HELLO_FIRST)
        if name is not None:
            client.name = name
        client.proto = proto
        return self._greeting(client)

    def _greeting(self, client: Client) -> dict[bytes, Reply]:
        return {
            b"server": b"redis",
            b"version": REDIS_VERSION.encode(),
            b"proto": client.proto,
            b"id": client.id if client.authenticated else 0,  # the id shows how many clients there were
            b"mode": b"cluster" if self.settings.redirects else b"standalone",
            b"role": b"master" if is_master(self.group) else b"replica",
            b"modules": described_modules(),
        }

    @serves("AUTH")
    def auth(self, client: Client, args: Args) -> Reply:
        """AUTH [username] password."""
        if len(args) > 3:
            raise CommandError("ERR syntax error")
        if self._lacks_default_password(args):
            raise self._authorizer.stale_denials.error_for(client, CommandError(_NO_PASSWORD))
        self._authenticate(client, *login_of_auth(args))
        return OK

    def _lacks_default_password(self, auth: Args) -> bool:
        """Return whether an AUTH names no user, although the default user has no password."""
        default = self._authorizer.accounts.user(DEFAULT_NAME)
        return len(auth) == 2 and default is not None and default.nopass

    def _authenticate(self, client: Client, user: bytes, password: bytes) -> None:
        if not self._authorizer.authenticate(client, user, password):
            raise self._authorizer.stale_denials.error_for(client, CommandError(_WRONG_PASSWORD))

    def _run_login(self, executor: Executor, client: Client, command: Command, args: Args) -> bool:
        """Run AUTH or HELLO. If it would fail and this node's users may be outdated, make it wait instead."""
        return not self._must_wait(client, command, args) and executor(client, command, args)

    def _must_wait(self, client: Client, command: Command, args: Args) -> bool:
        if command.name == "HELLO":
            try:
                login, _ = _options_of_hello(args)
            except CommandError:  # the handler gives this error
                return False
        elif self._lacks_default_password(args):
            return self._authorizer.stale_denials.waits_for_catch_up(client)
        else:
            login = login_of_auth(args)
        return login is not None and self._authorizer.login_waits_for_catch_up(client, *login)

    @serves("SELECT")
    def select(self, client: Client, args: Args) -> Reply:
        """SELECT index."""
        index = database_index(args[1])
        if index and client.in_cluster_mode:
            raise CommandError(ONE_DATABASE)
        client.db_index = index
        return OK

    @serves("READONLY")
    def readonly(self, client: Client, args: Args) -> Reply:
        """Allow stale reads: this node replies from the state that it has applied."""
        client.readonly = True
        return OK

    @serves("READWRITE")
    def readwrite(self, client: Client, args: Args) -> Reply:
        """Make reads linearizable again."""
        client.readonly = False
        return OK

    @serves("RESET")
    def reset(self, client: Client, args: Args) -> Reply:
        """Restore the state of a new connection, with RESP2."""
        client.reset()
        return _RESET

    @serves("QUIT")
    def quit_(self, client: Client, args: Args) -> Reply:
        client.close_after_replies()
        return OK

    @serves("CLIENT|ID")
    def client_id(self, client: Client, args: Args) -> Reply:
        return client.id

    @serves("CLIENT|GETNAME")
    def client_getname(self, client: Client, args: Args) -> Reply:
        return client.name or None

    @serves("CLIENT|SETNAME")
    def client_setname(self, client: Client, args: Args) -> Reply:
        """CLIENT SETNAME name: an empty name removes the current one."""
        client.name = _checked_name(args[2])
        return OK

    @serves("CLIENT|SETINFO")
    def client_setinfo(self, client: Client, args: Args) -> Reply:
        """CLIENT SETINFO LIB-NAME libname | LIB-VER libver."""
        attribute = args[2].upper()
        if attribute not in (b"LIB-NAME", b"LIB-VER"):
            raise CommandError(f"ERR Unrecognized option '{decode_text(args[2])}'")
        if not _is_printable(args[3]):
            raise CommandError(f"ERR {decode_text(args[2])} {_NAME_REFUSED}")
        if attribute == b"LIB-NAME":
            client.lib_name = args[3]
        else:
            client.lib_version = args[3]
        return OK

    @serves("CLIENT|REPLY")
    def client_reply(self, client: Client, args: Args) -> Reply:
        """CLIENT REPLY ON | OFF | SKIP: only ON has a reply."""
        mode = args[2].upper()
        if mode == b"ON":
            client.set_reply_mode(ReplyMode.ON)
        elif mode == b"OFF":
            client.set_reply_mode(ReplyMode.OFF)
        elif mode != b"SKIP":
            raise CommandSyntaxError
        elif client.reply_mode is not ReplyMode.OFF:
            client.set_reply_mode(ReplyMode.SKIP_TWO)
        return OK

    @serves("CLIENT|CAPA")
    def client_capa(self, client: Client, args: Args) -> Reply:
        """CLIENT CAPA capability [capability ...]: unknown capabilities are ignored, as in Valkey."""
        if any(word.upper() == b"REDIRECT" for word in args[2:]):
            client.follows_redirects = True
        return OK

    @serves("CLIENT|NO-EVICT")
    def client_no_evict(self, client: Client, args: Args) -> Reply:
        """CLIENT NO-EVICT ON | OFF: after ON, `limits.maxmemory_clients` does not close this client."""
        client.no_evict = _switch(args[2])
        return OK

    @serves("CLIENT|NO-TOUCH")
    def client_no_touch(self, client: Client, args: Args) -> Reply:
        """CLIENT NO-TOUCH ON | OFF: after ON, this client's reads do not count as uses of the keys."""
        if _switch(args[2]):
            client.enter(NoTouch(self.server))
        else:
            client.leave(NoTouch)
        return OK


def _is_printable(text: bytes) -> bool:
    """Return whether a name is printable ASCII without blanks, so that CLIENT LIST stays readable."""
    return not text.translate(None, _PRINTABLE)


def _checked_name(name: bytes) -> bytes:
    """Check and return a name for CLIENT SETNAME or HELLO SETNAME. Raises CommandError."""
    if not _is_printable(name):
        raise CommandError(f"ERR Client names {_NAME_REFUSED}")
    return name


def login_of_auth(args: Args) -> tuple[bytes, bytes]:
    """Return the user and the password of an AUTH."""
    return args[1] if len(args) == 3 else DEFAULT_NAME, args[-1]


def _options_of_hello(args: Args) -> tuple[tuple[bytes, bytes] | None, bytes | None]:
    """Return (user, password) and the client's name, each None if not given. Raises CommandError."""
    login: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    position = 2
    while position < len(args):
        option = args[position].upper()
        more = len(args) - 1 - position
        if option == b"AUTH" and more >= 2:
            login = args[position + 1], args[position + 2]
            position += 3
        elif option == b"SETNAME" and more >= 1:
            name = _checked_name(args[position + 1])
            position += 2
        else:
            text = decode_text(args[position])
            raise CommandError(f"ERR Syntax error in HELLO option '{text}'")
    return login, name


def _protocol(text: bytes) -> int:
    proto = integer(text, "ERR Protocol version is not an integer or out of range")
    if proto not in (2, 3):
        raise CommandError("NOPROTO unsupported protocol version")
    return proto


def _switch(text: bytes) -> bool:
    """Parse ON or OFF. Raises CommandSyntaxError."""
    word = text.upper()
    if word not in (b"ON", b"OFF"):
        raise CommandSyntaxError
    return word == b"ON"
