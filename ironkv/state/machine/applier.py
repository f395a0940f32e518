"""Applier: runs the writes of a log entry on a keyspace. No other code does this.

An entry is a list of *items*, most of which are write commands (see `items`). The leader, the followers, the
replay after a restart and the offline tools all apply them with this class, through `StateMachine`. The
leader also uses the class on a *draft*, which is a private copy-on-write view of the keyspace, in two cases
(`replication.writes.preparation`): to measure a write's cost before logging it, and to let a script see the
uncommitted writes that precede it. If any of these callers had a separate implementation, replicas could
diverge silently.

The result must depend only on the keyspace and the entry, never on the settings of a node. The same rule
decides how an exception is handled. An error that every replica gets, such as WRONGTYPE, becomes the
command's reply. An error that other replicas may not get, such as MemoryError, is fatal: this node exits,
because it would otherwise hold different data. Any other exception is a bug, which probably affects all
replicas, so that exiting would stop the cluster. The state machine has the replicas compare their data then.
"""

import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

from ironkv.errors import LOCAL_FAILURES, CommandError, FatalError, FatalInternalError
from ironkv.hooks.registry import provided
from ironkv.resp.replies import Reply
from ironkv.state.commands.bulk import BULK_MIN, BulkHandler, split_into_bulks
from ironkv.state.commands.scripting.effects import EffectsFailed
from ironkv.state.commands.table import ONE_KEY, TABLE, Args, Handler, check_failed, logged_handler
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.machine.hooks import FindHandler, Recorder, WriteGuard
from ironkv.state.machine.items import Item
from ironkv.state.tables import encoding_limits

log = logging.getLogger(__name__)

_INTERNAL: Final = "ERR internal error, see the node's log"
_NO_COMMAND: Final = "an entry contains a {} instead of a command: upgrade this node"
_GUARDS: Final[list[WriteGuard]] = provided(lambda module: module.write_guards)[::-1]
"""Checks with which modules reject writes. They are reversed, because each one wraps the one before it."""


class Applier:
    """Applies the items of one entry to a keyspace. The keyspace's time must already be the entry's time."""

    __slots__ = (
        "_find_handler", "_keyspace", "_now_ms", "_recorder", "failed_effects", "failures", "replies",
    )  # fmt: skip

    def __init__(
        self,
        keyspace: Keyspace,
        handlers: Mapping[bytes, Handler],
        stamp_ms: int,
        recorder: Recorder | None = None,
    ) -> None:
        """Prepare to apply one entry. `recorder` is None on a draft, and if no change feed is recording."""
        self._keyspace = keyspace
        self._recorder = recorder
        self._find_handler: FindHandler = handlers.get
        self._now_ms = keyspace.stamp_ms
        if keyspace.upstream is not None:
            self._now_ms = stamp_ms  # during a migration the state's time is frozen, so that no key expires
        self.replies: list[Reply] = []
        """Replies so far: one for each item, except for the integers that select a database."""
        self.failures = 0
        """Number of commands that returned an error."""
        self.failed_effects = 0
        """Number of effects that failed here, although they had succeeded on the leader's draft."""

    def apply(self, items: Sequence[object]) -> None:
        """Run the items of one log entry in order, and append their replies to `replies`.

        In an entry that was decoded from the log, each item is either a write command, as a list, or an
        integer that selects a database. For example, [[b"SET", b"a", b"1"], 2, [b"DEL", b"b"]] sets `a` in
        database 0 and deletes `b` in database 2.

        The leader does not decode the entry, but passes the items from which it has built the entry. Some of
        these are `Item` objects, such as a transaction, which hold both the logged write and what is needed
        for the client's reply. This method runs `item.write`, just as the followers do, and passes the result
        to `item.reply` to get the client's reply.

        Raises FatalError if this node's data may now differ from that of the other replicas.
        """
        keyspace = self._keyspace
        find_handler = self._find_handler
        now_ms = self._now_ms
        recorder = self._recorder
        database = keyspace.database(0)
        append = self.replies.append
        untyped: Any = items  # a decoded entry may hold anything
        for table, restrict in _GUARDS:
            if (contents := table.of(keyspace)) is not None:
                find_handler = restrict(contents, find_handler, untyped)
        # A bulk handler applies many calls of one command in one go, and cannot reject a single one. So bulk
        # handlers are not used while a guard may reject writes.
        may_refuse = find_handler is not self._find_handler
        keyspace.applying = True
        encoding_limits.active = keyspace.tables.encoding_limits
        try:
            for calls, together in split_into_bulks(untyped) if len(items) >= BULK_MIN else [(untyped, None)]:
                if together is not None and not may_refuse and self._apply_bulk(together, database, calls):
                    continue
                for item in calls:
                    write = item  # the write that `_failed` blames for an exception
                    try:
                        if type(item) is list:
                            append((find_handler(item[0]) or logged_handler(item))(database, item, now_ms))
                        elif type(item) is int:
                            database = keyspace.database(item)
                        elif not isinstance(item, Item):
                            raise FatalError(_NO_COMMAND.format(type(item).__name__))
                        elif (write := item.write) is None:
                            append(item.reply(None))
                        else:
                            args: Any = write
                            handler = find_handler(args[0]) or logged_handler(args)
                            result = handler(database, write, now_ms)
                            write = None  # the write has succeeded, so no exception may become its reply
                            append(item.reply(result))
                    except Exception as error:
                        append(self._failed(write, error))
                    if recorder is not None and recorder.has_notes:
                        recorder.end_item()
                    if keyspace.packing_due:
                        keyspace.pack_oldest()
        finally:
            keyspace.applying = False
            encoding_limits.active = encoding_limits.DEFAULT

    def _apply_bulk(self, together: BulkHandler, database: Database, calls: list[Args]) -> bool:
        """Apply `calls`, which are consecutive calls of one command such as 100 SETs, in a single step.

        `together` is the command's bulk handler, which is faster than calling the ordinary handler for each.
        Return False, without changing anything, if the calls must be applied one by one.
        """
        keyspace = self._keyspace
        if keyspace.observers.want_keys and _is_observed(database, calls):
            return False  # a bulk handler reports no events
        try:
            self.replies += together(database, calls)
        except CommandError:  # apply them one by one, so that each gets its own reply
            return False
        except Exception as error:  # some calls may have taken effect, and other replicas may have succeeded
            raise self._fault(error) from error
        if keyspace.packing_due:
            keyspace.pack_oldest()
        return True

    def _failed(self, item: object, error: Exception) -> Reply:
        """Return the reply for an item that has raised an exception.

        Raises FatalError if the node must exit.
        """
        if isinstance(error, FatalError):
            raise error
        if isinstance(error, EffectsFailed):
            self.failed_effects += error.count
            return CommandError(_INTERNAL)  # the client gets UNKNOWN instead (`writes.in_flight`)
        if isinstance(error, LOCAL_FAILURES) or type(item) is not list:
            raise self._fault(error) from error  # other replicas may have succeeded
        if isinstance(error, CommandError):
            check_failed(item)
            self.failures += 1
            return error.as_reply()  # drop the traceback, which would form a reference cycle
        self._keyspace.counters.write_error = error
        log.error("entry %d: %r failed", self._keyspace.applied_index, item[0], exc_info=error)
        return CommandError(_INTERNAL)

    def _fault(self, error: Exception) -> FatalInternalError:
        return FatalInternalError(f"entry {self._keyspace.applied_index} could not be applied: {error!r}")


def _is_observed(database: Database, calls: list[Args]) -> bool:
    """Return whether an observer is watching any key of these calls, which are all of one command."""
    command = TABLE[calls[0][0]]
    if command.keys == ONE_KEY:
        keys = [args[1] for args in calls]
    else:
        keys = [key for args in calls for key in command.key_args(args)]
    return database.keyspace.observers.want_any(database.index, keys)
