"""Requests: how each one travels to the leader. The command table has the facts."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Flag, auto
from itertools import islice
from typing import Any, Final

import ironkv.state.commands.registry  # noqa: F401
from ironkv.errors import CommandError
from ironkv.proxy.replies import decode
from ironkv.state.commands import blocking
from ironkv.state.commands.streams.stream_reads import parse_read
from ironkv.state.commands.table import TABLE, WRITE, Args, Command, find
from ironkv.state.tables.sessions import GROUP_MAX

INVALID: Final = [b"GET"]
"""A request that every node refuses, and that thereby fails an open transaction."""
REQUESTS_MAX: Final = GROUP_MAX
"""Maximum number of requests in a run. The leader would divide a longer one, which costs a new connection."""


class Way(Flag):
    """What the proxy must do for a request. With none of these, it can simply be sent again."""

    RECORDED = auto()
    """It may write or publish, so the log must keep its reply."""
    OBSERVED = auto()
    """The proxy looks at its reply."""
    ALONE = auto()
    """It is a run of its own."""


PLAIN: Final = Way(0)
"""No flag. Compare it with `is`, because each operation of a `Flag` is a slow call."""


def command_of(args: Args) -> Command | None:
    """Return the command of a request, or None if this version would refuse it."""
    try:
        return find(args)
    except CommandError:
        return None


def _way_of(command: Command) -> Way:
    way = Way.RECORDED if command.route is WRITE or command.publishes else PLAIN
    is_alone = (
        command.not_repeated
        or command.direct_only
        or command.changes_subscriptions
        or (command.changes_connection and command.after_pending)
        or "blocking" in command.flags
    )
    if is_alone:
        return way | Way.OBSERVED | Way.ALONE
    if command.changes_connection or command.not_queued or command.shows_role:
        return way | Way.OBSERVED
    return way


def way_of(args: Args) -> Way:
    if args[0] in READS:
        return PLAIN
    if args[0] in WRITES:
        return Way.RECORDED
    command = command_of(args)
    if command is None:  # a newer node may know it
        return Way.RECORDED | Way.OBSERVED
    if command.blocks and not _may_wait(command, args):
        return _way_of(command) & Way.RECORDED
    return _way_of(command)


def _names(way: Way) -> frozenset[bytes]:
    return frozenset(name for name, each in TABLE.items() if not each.subcommands and _way_of(each) == way)


READS: Final = _names(PLAIN)
WRITES: Final = _names(Way.RECORDED)
"""Names of the commands whose replies pass unseen."""


def extent(requests: Iterable[Args]) -> tuple[int, int, Way]:
    """Return the size of the next run, how many of its requests are recorded, and all their ways."""
    size = recorded = 0
    ways = PLAIN
    for args in islice(requests, REQUESTS_MAX):
        if args[0] in WRITES:
            recorded = size + 1
        elif args[0] not in READS:
            way = way_of(args)
            if Way.ALONE in way:
                return (size, recorded, ways) if size else (1, int(Way.RECORDED in way), way)
            recorded = size + 1 if Way.RECORDED in way else recorded
            ways |= way
        size += 1
    return size, recorded, ways


# -- requests that wait


def _may_wait(command: Command, args: Args) -> bool:
    try:
        return blocking.wait_ms(command, args) is not None
    except CommandError:
        return False


def with_less_time(command: Command, args: Args, waited_ms: int) -> Args:
    """Return a blocking request, or a WAIT, with the timeout that remains."""
    if command.blocks:
        return blocking.with_less_time(command, args, waited_ms)
    timeout_ms = int(args[-1]) if args[-1].isdigit() and len(args[-1]) < 19 else 0
    return [*args[:-1], b"%d" % max(timeout_ms - waited_ms, 1)] if timeout_ms else args


def last_entries_request(command: Command, args: Args) -> Args | None:
    """Return the request for the last entry of each stream that an XREAD reads from `$`, if there is one.

    At the next leader, `$` would skip what was added meanwhile. The request needs no other permission.
    """
    if command.name != "XREAD":
        return None
    request = parse_read(args)
    keys = [key for key, id_ in zip(request.keys, request.ids, strict=True) if id_ == b"$"]
    return [b"XREAD", b"STREAMS", *keys, *[b"+"] * len(keys)] if keys else None


def reads_from_end(args: Args) -> bool:
    """Return whether a valid blocking request is an XREAD that still reads from `$`."""
    return last_entries_request(find(args), args) is not None


def with_last_ids(args: Args, last_entries: bytes) -> Args:
    """Return an XREAD with ids in place of `$`, given the reply to `last_entries_request`."""
    streams: Any = dict(decode(last_entries) or ())
    request = parse_read(args)
    ids = [
        id_ if id_ != b"$" else streams[key][-1][0] if streams.get(key) else b"0-0"
        for key, id_ in zip(request.keys, request.ids, strict=True)
    ]
    return [*args[: -len(ids)], *ids]
