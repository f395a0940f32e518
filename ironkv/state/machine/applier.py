"""Applier: the one function by which the items of an entry change a keyspace.

The leader, the followers, the replay after a restart and the offline tools use it through `StateMachine`. The
leader also uses it on a draft, for the writes in front of a script (`replication.preparation`). With a second
implementation for any of them, replicas could differ without an error.

A result depends only on the keyspace and on the entry, never on the settings of a node. That also decides
what an exception means. If every replica gets it, such as a WRONGTYPE, it is the command's reply. If other
replicas may have succeeded, as after a MemoryError, this node must stop.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

from ironkv.errors import LOCAL_FAILURES, CommandError, FatalError
from ironkv.modules.registry import provided
from ironkv.resp.replies import Reply
from ironkv.state.commands.bulk import BULK_MIN, BulkHandler, split_into_bulks
from ironkv.state.commands.scripting.effects import EffectsFailed
from ironkv.state.commands.table import ONE_KEY, TABLE, Args, Handler, check_failed, logged_handler
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.machine.hooks import FindHandler, Recorder, WriteGuard
from ironkv.state.machine.items import Item
from ironkv.state.tables import encoding_limits

log = logging.getLogger(__name__)

_NO_COMMAND: Final = "an entry holds a {} where a command belongs: upgrade this node"
_GUARDS: Final[list[WriteGuard]] = provided(lambda module: module.write_guards)[::-1]
"""In reverse order, because each guard wraps the lookup of the one before."""


class Applier:
    """Applies the items of one entry to a keyspace, whose time must be that of the entry."""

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
        """Prepare for one entry. There is no `recorder` on a draft, nor without a recording."""
        self._keyspace = keyspace
        self._recorder = recorder
        self._find_handler: FindHandler = handlers.get
        self._now_ms = keyspace.stamp_ms
        if keyspace.upstream is not None:
            self._now_ms = stamp_ms  # the time of the state stands still, so that no key expires
        self.replies: list[Reply] = []
        """Replies so far, one for each item that is not the index of a database."""
        self.failures = 0
        """Number of commands that returned an error."""
        self.failed_effects = 0
        """Number of effects that have failed, although they had succeeded on the leader's draft."""

    def apply(self, items: Sequence[object]) -> None:
        """Apply the items of a batch or of a decoded entry in order, beginning in database 0.

        Raises FatalError.

        A decoded entry has only lists, which are writes, and integers, which select a database. The leader's
        batch also has `Item` objects. For each of these, the leader applies the same write that its followers
        find in the entry, and then lets the item compute its reply.
        """
        keyspace = self._keyspace
        find_handler = self._find_handler
        now_ms = self._now_ms
        recorder = self._recorder
        database = keyspace.database(0)
        append = self.replies.append
        untyped = cast("list[Any]", items)  # a decoded entry may hold anything
        for table, restrict in _GUARDS:
            if (contents := table.of(keyspace)) is not None:
                find_handler = restrict(contents, find_handler, untyped)
        # A bulk handler cannot refuse single writes, so there are no bulks if any write may be refused.
        may_refuse = find_handler is not self._find_handler
        keyspace.applying = True
        encoding_limits.active = keyspace.tables.encoding_limits
        try:
            for calls, together in split_into_bulks(untyped) if len(items) >= BULK_MIN else [(untyped, None)]:
                if together is not None and not may_refuse and self._apply_bulk(together, database, calls):
                    continue
                for item in calls:
                    write = item  # what `_failed` blames for an exception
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
        """Apply calls of one command at once. Return False, without a change, if they must run singly."""
        keyspace = self._keyspace
        if keyspace.observers.want_keys and _is_observed(database, calls):
            return False  # a bulk handler reports no events
        try:
            self.replies += together(database, calls)
        except CommandError:  # each call needs its own reply then
            return False
        except Exception as error:  # some calls may have taken effect, and other replicas may have succeeded
            raise self._fault(error) from error
        if keyspace.packing_due:
            keyspace.pack_oldest()
        return True

    def _failed(self, item: object, error: Exception) -> Reply:
        """Return the reply to an item that has raised an exception.

        Raises FatalError if the node must stop.
        """
        if isinstance(error, FatalError):
            raise error
        if isinstance(error, EffectsFailed):
            self.failed_effects += error.count
            return None  # no client gets a reply from a suspect state
        if isinstance(error, LOCAL_FAILURES) or type(item) is not list:
            raise self._fault(error) from error  # other replicas may have succeeded
        if isinstance(error, CommandError):
            check_failed(item)
            self.failures += 1
            return error.as_reply()  # the traceback refers to the replies: a cycle
        # Code and state are the same on every replica, so all of them get this error.
        log.error("entry %d: %r failed", self._keyspace.applied_index, item[0], exc_info=error)
        return CommandError("ERR internal error, see the node's log")

    def _fault(self, error: Exception) -> FatalError:
        return FatalError(f"entry {self._keyspace.applied_index} could not be applied: {error!r}")


def _is_observed(database: Database, calls: list[Args]) -> bool:
    """Return whether an observer has asked for a key of these calls of one command."""
    command = TABLE[calls[0][0]]
    if command.keys == ONE_KEY:
        keys = [args[1] for args in calls]
    else:
        keys = [key for args in calls for key in command.key_args(args)]
    return database.keyspace.observers.want_any(database.index, keys)
