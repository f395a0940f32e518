"""SYNC, PSYNC and REPLCONF: send the state as an RDB file to `redis-cli --rdb` and similar tools.

The members of a cluster use Raft instead. There is no stream of changes after the file, so a Redis server
cannot become a replica.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from ironkv.commands.arguments import integer
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.session import Session
from ironkv.commands.table import Args, Route, command
from ironkv.errors import CommandError, SyntaxFault
from ironkv.resp.replies import OK, Pushes, Reply

NO_STREAM: Final = (
    "ERR IronKV sends its state as an RDB file, but no changes after it, so a Redis server cannot be a "
    "replica. Use redis-cli --rdb, or send REPLCONF rdb-only 1"
)


class SyncOptions(NamedTuple):
    """Options that a client has set with REPLCONF."""

    accepts_mark: bool = False
    """Whether the client finds the end of the file by a mark (`capa eof`)."""
    wants_changes: bool = False
    """Whether the client is a server that wants all later changes, too."""
    is_state_only: bool = False
    """`rdb-only`: the client has promised that it needs no changes."""
    has_keys: bool = True
    has_functions: bool = True


@command("REPLCONF", -1, Route.LOCAL, "admin noscript loading stale allow_busy")
def replconf(session: Session, args: Args) -> Reply:
    """Set options for SYNC: REPLCONF [option value ...]. ACK and GETACK have no reply, as in Redis."""
    if len(args) % 2 == 0:
        raise SyntaxFault
    options = session.sync_options
    for name, value in zip(args[1::2], args[2::2], strict=True):
        match name.lower():
            case b"listening-port":
                integer(value)
                options = options._replace(wants_changes=True)
            case b"capa":
                options = options._replace(accepts_mark=options.accepts_mark or value.lower() == b"eof")
            case b"rdb-only":
                if value not in (b"0", b"1"):
                    raise CommandError("ERR value is out of range, value must between 0 and 1")
                options = options._replace(is_state_only=value == b"1")
            case b"rdb-filter-only":
                options = options._replace(has_keys=False, has_functions=_filter(value))
            case b"ack" | b"getack":
                return Pushes()
            case b"ip-address" | b"version":
                pass
            case _:
                raise CommandError(f"ERR Unrecognized REPLCONF option: {name.decode(errors='replace')}")
        session.sync_options = options
    return OK


def _filter(value: bytes) -> bool:
    """Return whether the words of an `rdb-filter-only` include the functions. Raises CommandError."""
    words = value.split()
    for word in words:
        if word.lower() != b"functions":
            text = word.decode(errors="replace")
            raise CommandError(f"ERR Unsupported rdb-filter-only option: {text}")
    return bool(words)


@command("SYNC", 1, Route.LOCAL, "admin noscript no_async_loading no_multi +after_pending")
def sync(session: Session, args: Args) -> ReplyFuture:
    """Send the state as an RDB file, then close the connection."""
    return _send(session, full_resync=False)


@command("PSYNC", -3, Route.LOCAL, "admin noscript no_async_loading no_multi +after_pending")
def psync(session: Session, args: Args) -> ReplyFuture:
    """Send the state like SYNC, after +FULLRESYNC: PSYNC replicationid offset."""
    integer(args[2])
    return _send(session, full_resync=True)


def _send(session: Session, *, full_resync: bool) -> ReplyFuture:
    options = session.sync_options
    if not options.is_state_only and (options.wants_changes or full_resync):
        raise CommandError(NO_STREAM)
    if not options.accepts_mark:
        raise CommandError("ERR SYNC needs REPLCONF capa eof, which redis-cli sends from version 6 on")
    return session.node.send_state(session, full_resync=full_resync)
