"""CLIENT INFO, LIST and KILL: show and close connections."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from ironkv.commands.arguments import INT64_MAX, INT64_MIN, integer, integer_between
from ironkv.commands.client import client  # noqa: F401  (CLIENT's own row comes first)
from ironkv.commands.client.tracking import redirect_of
from ironkv.commands.session import NodeView, Session
from ironkv.commands.subscriptions import Kind
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError, NotInteger, SyntaxFault
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply, Verbatim

TYPES: Final = {b"NORMAL": "normal", b"MASTER": "master", b"REPLICA": "replica", b"SLAVE": "replica",
                b"PUBSUB": "pubsub"}  # fmt: skip
"""Client types by option. Only `normal` and `pubsub` occur, because nodes connect to the cluster port."""


# -- showing connections


@command("CLIENT|INFO", 2, Route.LOCAL, "noscript loading stale @connection +text_reply")
def client_info(session: Session, args: Args) -> Reply:
    return _listing([session], session, args)


@command("CLIENT|LIST", -2, Route.LOCAL, "admin noscript loading stale @connection +text_reply")
def client_list(session: Session, args: Args) -> Reply:
    """CLIENT LIST [TYPE NORMAL | MASTER | REPLICA | PUBSUB] [ID client-id [client-id ...]]."""
    sessions = session.node.sessions
    shown: Iterable[Session]
    option = args[2].upper() if len(args) > 3 else b""
    if len(args) == 2:
        shown = sessions.values()
    elif option == b"TYPE" and len(args) == 4:
        kind = _client_type(args[3])
        shown = [other for other in sessions.values() if _type_of(other) == kind]
    elif option == b"ID":
        ids = [_client_id(text) for text in args[3:]]
        shown = [sessions[number] for number in ids if number in sessions]
    else:
        raise SyntaxFault
    return _listing(shown, session, args)


def _type_of(session: Session) -> str:
    return "normal" if session.subscriptions is None else "pubsub"


def _client_type(text: bytes) -> str:
    kind = TYPES.get(text.upper())
    if kind is None:
        raise CommandError(f"ERR Unknown client type '{decode_text(text)}'")
    return kind


def _client_id(text: bytes) -> int:
    try:
        return integer(text)
    except NotInteger:
        raise CommandError("ERR Invalid client ID") from None


def line_of(session: Session) -> bytes:
    """Return the description of a connection for ACL LOG."""
    return _line(session, session.node.monotonic(), 0).rstrip(b"\n")


def _listing(sessions: Iterable[Session], me: Session, args: Args) -> Verbatim:
    now = me.node.monotonic()
    asked = encoded_size(args)
    return Verbatim(b"".join(_line(session, now, asked if session is me else 0) for session in sessions))


def _line(session: Session, now: float, asked: int) -> bytes:
    """Describe a connection with Redis's field names, without fields that IronKV does not have.

    `asked` is the size in bytes of the current request, which Redis still has in the buffer.
    """
    received, unsent = session.buffer_sizes()
    received += asked
    channels, patterns, shard_channels = (len((session.subscriptions or {}).get(kind, ())) for kind in Kind)
    text = (
        f"id={session.id} addr={session.address} laddr={session.local_address} fd={session.fd} "
        f"name={decode_text(session.name)} age={int(now - session.created)} "
        f"idle={max(0, int(now - session.last_active))} flags={_flags(session)} db={session.db_index} "
        f"sub={channels} psub={patterns} ssub={shard_channels} multi={session.queued} "
        f"qbuf={received} qbuf-free=0 argv-mem=0 multi-mem={session.queued_bytes} "
        f"rbs={unsent} rbp={max(unsent, session.largest_write)} obl={unsent} oll=0 omem=0 "
        f"tot-mem={received + unsent} events=r cmd={session.last_command} "
        f"user={decode_text(session.user)} redir={redirect_of(session)} resp={session.proto} "
        f"lib-name={decode_text(session.lib_name)} lib-ver={decode_text(session.lib_version)}\n"
    )
    return text.encode("utf-8", "surrogateescape")


def is_on_unix_socket(session: Session) -> bool:
    """Return whether a client is connected to this node's Unix socket."""
    return session.local_address == f"{session.node.settings.server.unixsocket}:0"


def _flags(session: Session) -> str:
    tracking = session.tracking
    letters = (
        ("P", session.subscriptions is not None),
        ("x", session.queued >= 0),
        ("b", session.blocked),
        ("t", tracking is not None),
        ("R", tracking is not None and tracking.is_broken),
        ("B", tracking is not None and tracking.mode.broadcast),
        ("d", session.touched),
        ("c", session.closing),
        ("r", session.readonly),
        ("U", is_on_unix_socket(session)),
        ("e", session.no_evict),
        ("T", session.no_touch),
    )
    return "".join(letter for letter, holds in letters if holds) or "N"


# -- closing connections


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

    def matches(self, other: Session, me: Session) -> bool:
        return (
            (not self.id or other.id == self.id)
            and self.address in (None, other.address)
            and self.local_address in (None, other.local_address)
            and self.kind in (None, _type_of(other))
            and self.user in (None, other.user)
            and me.node.monotonic() - other.created >= self.age_s
            and not (self.skip_me and other is me)
        )


@command("CLIENT|KILL", -3, Route.LOCAL, "admin noscript loading stale @connection")
def client_kill(session: Session, args: Args) -> Reply:
    """Close connections, and return their number.

    CLIENT KILL ip:port | [ID client-id] [TYPE type] [USER user] [ADDR ip:port] [LADDR ip:port]
    [SKIPME yes|no] [MAXAGE maxage]
    """
    if len(args) == 3:
        if not _kill(session, _Filter(address=decode_text(args[2]), skip_me=False)):
            raise CommandError("ERR No such client")
        return OK
    return _kill(session, _filter(session.node, args[2:]))


def _filter(node: NodeView, options: list[bytes]) -> _Filter:
    found = _Filter()
    for place in range(0, len(options), 2):
        pair = options[place : place + 2]
        if len(pair) < 2:
            raise SyntaxFault
        found = _with_option(node, found, pair[0].upper(), pair[1])
    return found


def _with_option(node: NodeView, found: _Filter, option: bytes, value: bytes) -> _Filter:
    match option:
        case b"ID":
            return found._replace(id=_positive_id(value))
        case b"TYPE":
            return found._replace(kind=_client_type(value))
        case b"ADDR":
            return found._replace(address=decode_text(value))
        case b"LADDR":
            return found._replace(local_address=decode_text(value))
        case b"USER" if node.accounts.user(value) is not None:
            return found._replace(user=value)
        case b"USER":
            raise CommandError(f"ERR No such user '{decode_text(value)}'")
        case b"MAXAGE":
            return found._replace(age_s=_age(value))
        case b"SKIPME" if value.upper() in (b"YES", b"NO"):
            return found._replace(skip_me=value.upper() == b"YES")
    raise SyntaxFault


def _age(text: bytes) -> int:
    age_s = integer_between(text, INT64_MIN, INT64_MAX, "ERR maxage is not an integer or out of range")
    if age_s < 1:
        raise CommandError("ERR maxage should be greater than 0")
    return age_s


def _positive_id(text: bytes) -> int:
    try:
        number = integer(text)
    except NotInteger:
        number = 0
    if number < 1:
        raise CommandError("ERR client-id should be greater than 0")
    return number


def _kill(me: Session, wanted: _Filter) -> int:
    """Close the matching connections and return their number. This connection closes after its reply."""
    matching = [other for other in me.node.sessions.values() if wanted.matches(other, me)]
    for other in matching:
        if other is me:
            me.closing = True
        else:
            other.kill()
    return len(matching)


def encoded_size(args: Args) -> int:
    """Return the size in bytes of a request on the wire."""
    return len(b"*%d\r\n" % len(args)) + sum(len(b"$%d\r\n" % len(arg)) + len(arg) + 2 for arg in args)
