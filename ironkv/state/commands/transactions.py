"""EXEC: runs the queued commands of a transaction.

Between MULTI and EXEC, the server only queues requests (`features.transactions`). At EXEC, all the writes are
logged together, in one log entry. So neither a crash nor a change of leader can leave a transaction half
done, and no other command runs in between. The transaction's reads are not logged, and run only on the
client's node. Such commands are represented by `Unlogged` objects.

Every log entry has a timestamp, and a key counts as expired on all replicas only once an entry's timestamp
has reached its expiry time. A read may find a key whose TTL has run out by the clock, before such an entry
exists. The read then raises ExpiryNotLogged, and must be repeated once such an entry has been applied.
"""

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Final

from ironkv.errors import (
    LOCAL_FAILURES,
    CommandError,
    FatalError,
    NotAvailable,
    OutOfSpace,
    ReplyError,
    internal_error,
)
from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.state.commands.named_keys import named_keys
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.slot_checks import ONE_DATABASE
from ironkv.state.commands.table import Args, Route, check_failed, command, command_named, logged_handler
from ironkv.state.keyspace.keyspace import Database, ExpiryNotLogged
from ironkv.state.slots import slot_of
from ironkv.state.tables.views import SlotOwnership

EXEC: Final = b"EXEC"
ABORTED: Final = "EXECABORT Transaction discarded because of"
TOO_LARGE: Final = "ERR the transaction is larger than client-query-buffer-limit"


class Unlogged:
    """A command of a transaction that is not logged, such as a read. Only the client's node runs it."""

    __slots__ = ()

    needs_state = False
    """Whether its reply depends on its position in the transaction."""
    needs_dry_run = False
    """Whether the leader must call `dry_run` before it logs the transaction."""

    @property
    def publication(self) -> Args | None:
        """Its request if it is a PUBLISH or SPUBLISH, which a run may log after all."""
        return None

    @property
    def retained_keys(self) -> Sequence[bytes]:
        """Keys whose stored strings its reply would keep in memory. A dry run retains these instead."""
        return ()

    def dry_run(self, db: Database, now_ms: int) -> Reply:
        """Run the command on a draft, without any side effect. Raises Refused if it exceeds a limit."""
        return None

    def early_answer(self, db: Database) -> Reply:
        """Return what a session keeps as its reply, before the transaction is logged."""
        return self.answer(db, 0)

    @abstractmethod
    def answer(self, db: Database, now_ms: int, context: Context | None = None) -> Reply:
        """Run the command at its place in the transaction, and return its reply.

        `context` is the state that the transaction's scripts share, or None if it contains no script. A read
        may raise ExpiryNotLogged.
        """


type Part = Args | int | Unlogged
"""A write, the index of the database for the following commands, or a command that is not logged."""


def aborted(reason: ReplyError) -> ReplyError:
    """Return the EXECABORT error for a transaction that is rejected as a whole because of `reason`.

    If `reason` is a temporary error, such as a full disk, the result has the same class, so that callers can
    still tell that a retry may succeed.
    """
    if str(reason).startswith(ABORTED):
        return reason
    kind = next((each for each in (OutOfSpace, NotAvailable) if isinstance(reason, each)), CommandError)
    return kind(f"{ABORTED}: {reason}")


def execute(
    db: Database,
    now_ms: int,
    expires_at_ms: int,
    parts: Sequence[Part],
    run: Callable[[Database, Args | Unlogged, int], Reply],
) -> Reply:
    """Run the commands of a transaction in order, and return the reply to EXEC.

    `parts` are the queued commands. An integer among them selects the database for the commands after it. The
    callback `run` executes one command and returns its reply.

    `expires_at_ms` is the earliest expiry time of the watched keys, or 0 if there is none. If `now_ms` has
    reached that time, a watched key has expired, so nothing runs and the reply is a null array.
    """
    if expires_at_ms and expires_at_ms <= now_ms:
        return NULL_ARRAY
    replies: list[Reply] = []
    for part in parts:
        if isinstance(part, int):
            db = db.keyspace.database(part)
        else:
            replies.append(run(db, part, now_ms))
            if db.keyspace.packing_due:
                db.keyspace.pack_oldest()
    return replies


@command(
    "EXEC",
    1,
    Route.WRITE,
    "noscript loading stale skip_slowlog @transaction "
    "+heavy +not_queued +needs_current_state +needs_connection",
)
def exec_(db: Database, item: list[Any], now_ms: int) -> Reply:
    """Apply a transaction, whose logged form is [EXEC, expires_at_ms, [part, ...]]."""
    _, expires_at_ms, parts = item
    return execute(db, now_ms, expires_at_ms, parts, apply_part)


def apply_part(db: Database, part: Args | Unlogged, now_ms: int) -> Reply:
    """Run one command of a committed transaction, and return its reply, which may be an error reply.

    Raises FatalError, or an error such as MemoryError, if this node must stop to avoid diverging from the
    other replicas. A read may also raise ExpiryNotLogged.
    """
    if type(part) is not list:
        if isinstance(part, Unlogged):
            return _answer(part, db, now_ms)
        raise FatalError(f"a transaction in the log holds a {type(part).__name__}: upgrade this node")
    known = command_named(part[0])
    if known is None or known.subcommands or known.runs_on_leader:
        handler = logged_handler(part)
    else:
        handler = known.timed
    try:
        return handler(db, part, now_ms)
    except CommandError as error:
        reply = error.as_reply()
    except (ExpiryNotLogged, FatalError, *LOCAL_FAILURES):
        raise
    except Exception as error:
        db.keyspace.counters.write_error = error
        reply = internal_error(repr(part[0]), error)
    check_failed(part)
    return reply


def _answer(part: Unlogged, db: Database, now_ms: int) -> Reply:
    """Return the reply to a command that only this node has. Its failure must not skip the later writes."""
    try:
        return part.answer(db, now_ms)
    except ExpiryNotLogged, FatalError:
        raise
    except Exception as error:
        return internal_error("exec", error)


def refusal_of_write(sharding: SlotOwnership, write: list[Any]) -> ReplyError | None:
    """Return the error for a write or a transaction that a shard must not apply, or None."""
    parts = write[2] if write[0] == EXEC else [write]
    if any(type(part) is int and part for part in parts):
        return CommandError(ONE_DATABASE)
    for slot in map(slot_of, named_keys(parts)):
        if not sharding.served[slot]:
            return sharding.refusal(slot)
    return None
