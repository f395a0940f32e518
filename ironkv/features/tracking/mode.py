"""Options of CLIENT TRACKING."""

from collections.abc import Container
from itertools import pairwise
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.quoting import decode_text
from ironkv.state.commands.arguments import integer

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


def parse_mode(options: list[bytes], client_ids: Container[int]) -> TrackingMode:
    """Parse the options. Raises CommandError."""
    mode = TrackingMode()
    prefixes = []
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
                if mode.redirect not in client_ids:
                    raise CommandError("ERR The client ID you want redirect to does not exist")
            case b"PREFIX" if (value := next(rest, None)) is not None:
                prefixes.append(value)
            case _:
                raise CommandSyntaxError
    return mode._replace(prefixes=tuple(prefixes))


def joined(before: TrackingMode | None, mode: TrackingMode) -> TrackingMode:
    """Return the new mode, with the prefixes that the client already has. Raises CommandError."""
    if mode.prefixes and not mode.broadcast:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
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
    existing = before.prefixes if before is not None else ()
    _check_overlaps(mode.prefixes, existing)
    return mode._replace(prefixes=tuple(dict.fromkeys((*existing, *(mode.prefixes or (b"",))))))


def _check_overlaps(given: tuple[bytes, ...], existing: tuple[bytes, ...]) -> None:
    """Raise CommandError if a new BCAST prefix overlaps with another one, as `user:` does with `user:1`.

    `given` are the new prefixes, and `existing` are those that the client already has. Comparing all pairs
    would take minutes for a request of one megabyte. It is enough to sort the prefixes and compare neighbors,
    because a prefix sorts directly before the strings that begin with it.
    """
    # The empty prefix came from a BCAST without PREFIX, so it may overlap with existing ones, too.
    if given and b"" in existing:
        raise _overlap(given[0], b"", is_existing=True)
    prefixes = (*given, *existing) if given else ()
    for first, second in pairwise(sorted(range(len(prefixes)), key=prefixes.__getitem__)):
        if prefixes[second].startswith(prefixes[first]):
            earlier, later = sorted((first, second))
            raise _overlap(prefixes[earlier], prefixes[later], is_existing=later >= len(given))


def _overlap(prefix: bytes, other: bytes, *, is_existing: bool) -> CommandError:
    what = "an existing prefix" if is_existing else "another provided prefix"
    return CommandError(
        f"ERR Prefix '{decode_text(prefix)}' overlaps with {what} '{decode_text(other)}'. "
        "Prefixes for a single client must not overlap."
    )
