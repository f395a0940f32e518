"""Transaction commands: MULTI, EXEC, DISCARD, WATCH, UNWATCH.

Between MULTI and EXEC, the server only queues requests (`server.transactions`). EXEC is one item of the log.
So no crash and no change of leader can divide it, and no other command runs in between.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from ironkv.commands.reply_future import WouldBlock
from ironkv.commands.session import Session
from ironkv.commands.table import (
    ALL_KEYS,
    TABLE,
    Args,
    Handler,
    Route,
    check_failed,
    command,
    logged_handler,
)
from ironkv.errors import CommandError, Fault
from ironkv.keyspace.keyspace import Database, ExpiryNotLogged
from ironkv.resp.replies import NULL_ARRAY, OK, Reply

log = logging.getLogger(__name__)

ABORTED: Final = "EXECABORT Transaction discarded because of"


@command(
    "MULTI",
    1,
    Route.LOCAL,
    "noscript loading stale fast allow_busy @transaction +not_queued +needs_connection",
)
def multi(session: Session, args: Args) -> Reply:
    session.begin()
    return OK


@command(
    "DISCARD",
    1,
    Route.LOCAL,
    "noscript loading stale fast allow_busy @transaction +not_queued +aborts_multi +needs_connection",
)
def discard(session: Session, args: Args) -> Reply:
    if session.queued < 0:
        raise CommandError("ERR DISCARD without MULTI")
    session.discard()
    return OK


@command(
    "WATCH",
    -2,
    Route.LOCAL,
    "noscript loading stale fast allow_busy @transaction "
    "+after_pending +needs_leader +not_queued +needs_current_state +needs_connection",
    keys=ALL_KEYS,
    key_flags="RO",
)
def watch(session: Session, args: Args) -> Reply:
    """WATCH key [key ...]."""
    if session.queued >= 0:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    session.watch(args[1:])
    return OK


@command("UNWATCH", 1, Route.LOCAL, "noscript loading stale fast allow_busy @transaction +needs_connection")
def unwatch(session: Session, args: Args) -> Reply:
    session.unwatch()
    return OK


# -- execution


def _without_multi(args: Args) -> None:
    """Reject EXEC. The server runs this check only outside a transaction. Raises CommandError."""
    raise CommandError("ERR EXEC without MULTI")


@command(
    "EXEC",
    1,
    Route.WRITE,
    "noscript loading stale skip_slowlog @transaction "
    "+heavy +not_queued +needs_current_state +needs_connection",
    check=_without_multi,
)
def exec_(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply a transaction, whose logged form is [EXEC, expires_at_ms, [item, ...]].

    `expires_at_ms` is the earliest deadline of the watched keys, 0 if there is none. From that time on, the
    transaction does nothing.

    An item is a write, or the index of the database for the following items. On the node that replies to the
    client, it may also be an object with a method `answer(db, now_ms)`: a read or a LOCAL command.
    """
    _, expires_at_ms, items = item
    if expires_at_ms and expires_at_ms <= now_ms:
        return NULL_ARRAY
    replies: list[Reply] = []
    for each in items:
        if type(each) is list:
            row = TABLE.get(each[0])
            if row is None or row.subcommands or row.runs_on_leader:
                handler = logged_handler(each)
            else:
                handler = row.timed
            replies.append(attempt(handler, db, each, now_ms))
            if isinstance(replies[-1], CommandError):
                check_failed(each)
        elif type(each) is int:
            db = db.keyspace.database(each)
        elif hasattr(each, "answer"):
            replies.append(each.answer(db, now_ms))
        else:
            raise Fault(f"a transaction in the log holds a {type(each).__name__}: upgrade this node")
    return replies


def attempt(handler: Handler, db: Database, args: Args, now_ms: int) -> Reply:
    """Return the reply to one command of a transaction, which may be an error.

    Raises ExpiryNotLogged, and the errors that must stop the node.
    """
    try:
        return handler(db, args, now_ms)
    except CommandError as error:
        return error.with_traceback(None)
    except WouldBlock:
        return NULL_ARRAY
    except (ExpiryNotLogged, Fault, MemoryError, RecursionError):
        raise
    except Exception:
        log.exception("%r failed in a transaction", args[0])
        return CommandError("ERR internal error, see the node's log")
