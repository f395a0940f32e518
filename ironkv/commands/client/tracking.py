"""CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR: client-side caching.

https://redis.io/docs/latest/develop/reference/client-side-caching/
"""

from __future__ import annotations

from itertools import combinations
from typing import Final, NamedTuple

from ironkv.commands.arguments import integer
from ironkv.commands.client import client  # noqa: F401  (CLIENT's own row comes first)
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError, SyntaxFault
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Members, Reply

_OTHER_MODE: Final = (
    "before disabling tracking for this client, and then re-enabling it with a different mode."
)


class TrackingMode(NamedTuple):
    """Options of CLIENT TRACKING ON."""

    redirect: int = 0
    """ID of the client that receives the invalidations; 0 for the tracking client itself."""
    broadcast: bool = False
    """BCAST: report all changes of keys with these prefixes, whether or not the client has read the keys."""
    opt_in: bool = False
    """OPTIN: the client may cache only what it reads right after CLIENT CACHING YES."""
    opt_out: bool = False
    """OPTOUT: the client may cache everything except what it reads right after CLIENT CACHING NO."""
    no_loop: bool = False
    """NOLOOP: do not report the client's own changes."""
    prefixes: tuple[bytes, ...] = ()
    """Prefixes for BCAST. The empty one stands for all keys."""


@command("CLIENT|TRACKING", -3, Route.LOCAL, "noscript loading stale @connection +after_pending")
def client_tracking(session: Session, args: Args) -> Reply:
    """CLIENT TRACKING ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]."""  # noqa: E501
    wanted = _parsed(session, args[3:])
    match args[2].upper():
        case b"ON":
            session.track(_joined(session, wanted))
        case b"OFF":
            session.track(None)
        case _:
            raise SyntaxFault
    return OK


def _parsed(session: Session, options: list[bytes]) -> TrackingMode:
    """Parse the options. Raises CommandError."""
    mode = TrackingMode()
    rest = iter(options)
    for option in rest:
        match option.upper():
            case b"BCAST":
                mode = mode._replace(broadcast=True)
            case b"OPTIN":
                mode = mode._replace(opt_in=True)
            case b"OPTOUT":
                mode = mode._replace(opt_out=True)
            case b"NOLOOP":
                mode = mode._replace(no_loop=True)
            case b"REDIRECT" if (value := next(rest, None)) is not None:
                if mode.redirect:
                    raise CommandError("ERR A client can only redirect to a single other client")
                mode = mode._replace(redirect=integer(value))
                if mode.redirect not in session.node.sessions:
                    raise CommandError("ERR The client ID you want redirect to does not exist")
            case b"PREFIX" if (value := next(rest, None)) is not None:
                mode = mode._replace(prefixes=(*mode.prefixes, value))
            case _:
                raise SyntaxFault
    return mode


def _joined(session: Session, mode: TrackingMode) -> TrackingMode:
    """Return the new mode, with the prefixes that the client already has. Raises CommandError."""
    if mode.prefixes and not mode.broadcast:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    before = session.tracking.mode if session.tracking is not None else None
    if before is not None and before.broadcast != mode.broadcast:
        raise CommandError(f"ERR You can't switch BCAST mode on/off {_OTHER_MODE}")
    if mode.broadcast and (mode.opt_in or mode.opt_out):
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if mode.opt_in and mode.opt_out:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if before is not None and ((mode.opt_in and before.opt_out) or (mode.opt_out and before.opt_in)):
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {_OTHER_MODE}")
    if not mode.broadcast:
        return mode
    held = before.prefixes if before is not None else ()
    for prefix in mode.prefixes:
        for other in held:
            _must_differ(prefix, other, "an existing prefix")
    for prefix, other in combinations(mode.prefixes, 2):
        _must_differ(prefix, other, "another provided prefix")
    return mode._replace(prefixes=tuple(dict.fromkeys((*held, *(mode.prefixes or (b"",))))))


def _must_differ(prefix: bytes, other: bytes, what: str) -> None:
    """Raise CommandError if a key can have both prefixes."""
    if prefix.startswith(other) or other.startswith(prefix):
        raise CommandError(
            f"ERR Prefix '{decode_text(prefix)}' overlaps with {what} '{decode_text(other)}'. "
            "Prefixes for a single client must not overlap."
        )


@command("CLIENT|CACHING", 3, Route.LOCAL, "noscript loading stale @connection")
def client_caching(session: Session, args: Args) -> Reply:
    """CLIENT CACHING YES | NO: whether the client may cache the reply to its next command or transaction."""
    tracking = session.tracking
    if tracking is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT "
            "mode enabled"
        )
    match args[2].upper():
        case b"YES" if not tracking.mode.opt_in:
            raise CommandError("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
        case b"NO" if not tracking.mode.opt_out:
            raise CommandError("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
        case b"YES" | b"NO":
            tracking.caching = not session.in_exec  # in a transaction, the server knows it already
        case _:
            raise SyntaxFault
    return OK


@command("CLIENT|GETREDIR", 2, Route.LOCAL, "noscript loading stale @connection")
def client_getredir(session: Session, args: Args) -> Reply:
    """Reply the ID of the client that receives the invalidations: 0 for this one, -1 without tracking."""
    return redirect_of(session)


def redirect_of(session: Session) -> int:
    return session.tracking.mode.redirect if session.tracking is not None else -1


@command("CLIENT|TRACKINGINFO", 2, Route.LOCAL, "noscript loading stale @connection")
def client_trackinginfo(session: Session, args: Args) -> Reply:
    tracking = session.tracking
    if tracking is None:
        return {b"flags": Members([b"off"]), b"redirect": -1, b"prefixes": []}
    mode = tracking.mode
    flags = (
        (b"on", True),
        (b"bcast", mode.broadcast),
        (b"optin", mode.opt_in),
        (b"caching-yes", mode.opt_in and tracking.caching),
        (b"optout", mode.opt_out),
        (b"caching-no", mode.opt_out and tracking.caching),
        (b"noloop", mode.no_loop),
        (b"broken_redirect", tracking.is_broken),
    )
    return {
        b"flags": Members([flag for flag, holds in flags if holds]),
        b"redirect": mode.redirect,
        b"prefixes": sorted(mode.prefixes),
    }
