"""CLIENT commands for the client's own connection. `client_list` has those for other connections."""

from __future__ import annotations

from ironkv.commands.client.connection import checked_name, is_plain, refused_attribute
from ironkv.commands.containers import container
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError, SyntaxFault
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply

container(
    "CLIENT",
    """
CACHING (YES|NO)
    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.
CAPA <capability> [<capability> [...]]
    Tell the server what the client can do. Capabilities are:
    * REDIRECT: the client follows redirects to the leader.
GETREDIR
    Return the client ID we are redirecting to when tracking is enabled.
GETNAME
    Return the name of the current connection.
ID
    Return the ID of the current connection.
INFO
    Return information about the current client connection.
MAINT_NOTIFICATIONS (ON|OFF) [<option> <value> [...]]
    Turn messages about planned changes of the leader on or off.
KILL <ip:port>
    Kill connection made from <ip:port>.
KILL <option> <value> [<option> <value> [...]]
    Kill connections. Options are:
    * ADDR (<ip:port>|<unixsocket>:0)
      Kill connections made from the specified address
    * LADDR (<ip:port>|<unixsocket>:0)
      Kill connections made to specified local address
    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)
      Kill connections by type.
    * USER <username>
      Kill connections authenticated by <username>.
    * SKIPME (YES|NO)
      Skip killing current connection (default: yes).
    * MAXAGE <maxage>
      Kill connections older than the specified age.
LIST [options ...]
    Return information about client connections. Options:
    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB)
      Return clients of specified type.
REPLY (ON|OFF|SKIP)
    Control the replies sent to the current connection.
SETNAME <name>
    Assign the name <name> to the current connection.
SETINFO <option> <value>
    Set client meta attr. Options are:
    * LIB-NAME: the client lib name.
    * LIB-VER: the client lib version.
TRACKINGINFO
    Report tracking status for the current connection.
NO-EVICT (ON|OFF)
    Protect current client connection from eviction.
NO-TOUCH (ON|OFF)
    Will not touch LRU/LFU stats when this mode is on.
""",
    flags="loading stale @connection",
)


# -- this connection


@command("CLIENT|ID", 2, Route.LOCAL, "noscript loading stale @connection")
def client_id(session: Session, args: Args) -> Reply:
    return session.id


@command("CLIENT|GETNAME", 2, Route.LOCAL, "noscript loading stale @connection")
def client_getname(session: Session, args: Args) -> Reply:
    return session.name or None


@command("CLIENT|SETNAME", 3, Route.LOCAL, "noscript loading stale @connection")
def client_setname(session: Session, args: Args) -> Reply:
    """CLIENT SETNAME name: an empty name removes the current one."""
    session.name = checked_name(args[2])
    return OK


@command("CLIENT|SETINFO", 4, Route.LOCAL, "noscript loading stale @connection")
def client_setinfo(session: Session, args: Args) -> Reply:
    """CLIENT SETINFO LIB-NAME libname | LIB-VER libver."""
    attribute = args[2].upper()
    if attribute not in (b"LIB-NAME", b"LIB-VER"):
        raise CommandError(f"ERR Unrecognized option '{decode_text(args[2])}'")
    if not is_plain(args[3]):
        raise refused_attribute(args[2])
    if attribute == b"LIB-NAME":
        session.lib_name = args[3]
    else:
        session.lib_version = args[3]
    return OK


@command(
    "CLIENT|REPLY", 3, Route.LOCAL, "noscript loading stale @connection +after_pending +needs_connection"
)
def client_reply(session: Session, args: Args) -> Reply:
    """CLIENT REPLY ON | OFF | SKIP: only ON has a reply."""
    mode = args[2].upper()
    if mode == b"ON":
        session.replies = "on"
    elif mode == b"OFF":
        session.replies = "off"
    elif mode != b"SKIP":
        raise SyntaxFault
    elif session.replies != "off":
        session.replies = "skip-next"
    return OK


def _switch(text: bytes) -> bool:
    """Parse ON or OFF. Raises SyntaxFault."""
    word = text.upper()
    if word not in (b"ON", b"OFF"):
        raise SyntaxFault
    return word == b"ON"


@command("CLIENT|CAPA", -3, Route.LOCAL, "noscript loading stale @connection")
def client_capa(session: Session, args: Args) -> Reply:
    """CLIENT CAPA capability [capability ...]: unknown capabilities are ignored, as in Valkey."""
    if any(word.upper() == b"REDIRECT" for word in args[2:]):
        session.follows_redirects = True
    return OK


@command("CLIENT|MAINT_NOTIFICATIONS", -3, Route.LOCAL, "noscript loading stale @connection")
def client_maint_notifications(session: Session, args: Args) -> Reply:
    """CLIENT MAINT_NOTIFICATIONS (ON | OFF) [option value ...].

    The option MOVING-ENDPOINT-TYPE is the form of the new leader's address. Only `none` has a meaning here.
    """
    if not len(args) % 2:
        raise SyntaxFault
    options = dict(zip(map(bytes.upper, args[3::2]), args[4::2], strict=True))
    without_address = options.get(b"MOVING-ENDPOINT-TYPE", b"").lower() == b"none"
    session.maintenance = "" if not _switch(args[2]) else "none" if without_address else "address"
    return OK


@command("CLIENT|NO-EVICT", 3, Route.LOCAL, "admin noscript loading stale @connection")
def client_no_evict(session: Session, args: Args) -> Reply:
    """CLIENT NO-EVICT ON | OFF: set a flag for CLIENT LIST only, because clients are never evicted."""
    session.no_evict = _switch(args[2])
    return OK


@command("CLIENT|NO-TOUCH", 3, Route.LOCAL, "noscript loading stale @connection")
def client_no_touch(session: Session, args: Args) -> Reply:
    """CLIENT NO-TOUCH ON | OFF: after ON, this client's reads do not count as uses of the keys."""
    session.no_touch = _switch(args[2])
    return OK
