"""Connection commands: HELLO, AUTH, PING, SELECT, READONLY, RESET, QUIT and others."""

from __future__ import annotations

from typing import Any, Final

from ironkv.commands.arguments import database_index, integer
from ironkv.commands.session import NodeView, Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError, NotInteger
from ironkv.keyspace.users import DEFAULT_NAME
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, PONG, Reply, Status

REDIS_VERSION: Final = "8.4.0"
"""Version that HELLO and INFO report: the highest one whose common commands are all there.

Libraries use newer commands by it: from 8.4 on, StackExchange.Redis has its locks in SET with IFEQ. 8.6 needs
XADD with IDMP. `tests/commands/test_reported_version.py` holds what each version needs.
"""
_WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."

_RESET: Final = Status(b"RESET")
_HELLO_FIRST: Final = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
    "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at the "
    "same time"
)
_NAME_REFUSED: Final = "cannot contain spaces, newlines or special characters."


def is_plain(text: bytes) -> bool:
    """Return whether a name is printable ASCII without blanks, so that CLIENT LIST stays readable."""
    return all(33 <= byte <= 126 for byte in text)


def checked_name(name: bytes) -> bytes:
    """Check and return a name for CLIENT SETNAME or HELLO SETNAME. Raises CommandError."""
    if not is_plain(name):
        raise CommandError(f"ERR Client names {_NAME_REFUSED}")
    return name


def refused_attribute(attribute: bytes) -> CommandError:
    return CommandError(f"ERR {attribute.decode('utf-8', 'surrogateescape')} {_NAME_REFUSED}")


def leads(node: NodeView) -> bool:
    """Return whether this node reports itself as master: the leader, or a node without a cluster."""
    return not node.settings.cluster.enabled or node.raft_view()["role"] == "leader"


# -- testing the connection


@command("PING", -1, Route.LOCAL, "fast @connection +for_subscribers +any_node +harmless")
def ping(session: Session, args: Args) -> Reply:
    """PING [message]."""
    if len(args) > 2:
        raise CommandError("ERR wrong number of arguments for 'ping' command")
    if session.subscriptions is not None and session.proto == 2:  # RESP2 subscribers expect a message's form
        return [b"pong", args[1] if len(args) == 2 else b""]
    return args[1] if len(args) == 2 else PONG


@command("ECHO", 2, Route.LOCAL, "loading stale fast @connection +any_node +harmless")
def echo(session: Session, args: Args) -> Reply:
    """ECHO message."""
    return args[1]


# -- authentication and protocol


@command(
    "HELLO",
    -1,
    Route.LOCAL,
    "noscript loading stale fast no_auth allow_busy @connection "
    "+after_pending +changes_guard +needs_connection",
    secrets_from=2,
)
def hello(session: Session, args: Args) -> Reply:
    """HELLO [protover [AUTH username password] [SETNAME clientname]]."""
    proto = _protocol(args[1]) if len(args) > 1 else session.proto
    user: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    place = 2
    while place < len(args):
        option, more = args[place].upper(), len(args) - 1 - place
        if option == b"AUTH" and more >= 2:
            user = args[place + 1], args[place + 2]
            place += 3
        elif option == b"SETNAME" and more >= 1:
            name = checked_name(args[place + 1])
            place += 2
        else:
            text = decode_text(args[place])
            raise CommandError(f"ERR Syntax error in HELLO option '{text}'")
    if user is not None:
        _authenticate(session, *user)
    if not session.authenticated:
        raise CommandError(_HELLO_FIRST)
    if name is not None:
        session.name = name
    session.proto = proto
    return _greeting(session)


def _protocol(text: bytes) -> int:
    try:
        proto = integer(text)
    except NotInteger:
        raise CommandError("ERR Protocol version is not an integer or out of range") from None
    if proto not in (2, 3):
        raise CommandError("NOPROTO unsupported protocol version")
    return proto


def _greeting(session: Session) -> dict[bytes, Any]:
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": session.proto,
        b"id": session.id,
        b"mode": b"cluster" if session.node.settings.redirects else b"standalone",
        b"role": b"master" if leads(session.node) else b"replica",
        b"modules": [],
    }


@command(
    "AUTH",
    -2,
    Route.LOCAL,
    "noscript loading stale fast no_auth allow_busy @connection "
    "+after_pending +changes_guard +needs_connection",
    secrets_from=1,
)
def auth(session: Session, args: Args) -> Reply:
    """AUTH [username] password."""
    if len(args) > 3:
        raise CommandError("ERR syntax error")
    default = session.node.accounts.user(DEFAULT_NAME)
    if len(args) == 2 and default is not None and default.nopass:
        raise CommandError(
            "ERR AUTH <password> called without any password configured for the default user. "
            "Are you sure your configuration is correct?"
        )
    _authenticate(session, args[1] if len(args) == 3 else DEFAULT_NAME, args[-1])
    return OK


def _authenticate(session: Session, user: bytes, password: bytes) -> None:
    if not session.authenticate(user, password):
        if _users_may_be_old(session.node):
            raise CommandError("LOADING Redis is loading the dataset in memory")
        raise CommandError(_WRONG_PASSWORD)


def _users_may_be_old(node: NodeView) -> bool:
    """Return whether this node has not yet caught up with the committed log since its start.

    It may then not know a new password. A client that gets WRONGPASS would give up for good.
    """
    raft = node.raft_view()
    return node.loading or raft["last_leader"] is None or raft["applied"] < raft["commit"]


# -- database and consistency


@command("SELECT", 2, Route.LOCAL, "loading stale fast @connection +any_node +harmless")
def select(session: Session, args: Args) -> Reply:
    """SELECT index."""
    index = database_index(args[1])
    if index and session.node.settings.redirects:
        raise CommandError("ERR SELECT is not allowed in cluster mode")
    session.select(index)
    return OK


@command("READONLY", 1, Route.LOCAL, "loading stale fast @connection")
def readonly(session: Session, args: Args) -> Reply:
    """Allow stale reads: this node replies from the state that it has applied."""
    session.readonly = True
    return OK


@command("READWRITE", 1, Route.LOCAL, "loading stale fast @connection")
def readwrite(session: Session, args: Args) -> Reply:
    """Make reads linearizable again."""
    session.readonly = False
    return OK


# -- reset and disconnection


@command(
    "RESET",
    1,
    Route.LOCAL,
    "noscript loading stale fast no_auth allow_busy @connection "
    "+after_pending +changes_guard +for_subscribers +not_queued +aborts_multi +needs_connection",
)
def reset(session: Session, args: Args) -> Reply:
    """Restore the state of a new connection, with RESP2."""
    session.reset()
    return _RESET


@command(
    "QUIT",
    -1,
    Route.LOCAL,
    "noscript loading stale fast no_auth allow_busy @connection "
    "+after_pending +for_subscribers +not_queued +aborts_multi +needs_connection",
)
def quit_(session: Session, args: Args) -> Reply:
    session.closing = True
    return OK
