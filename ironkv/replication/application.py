"""Application: the one set of rules by which the items of an entry change a keyspace.

The leader, the followers, the replay after a restart and the offline tools use it through `StateMachine`. The
leader also uses it on a draft, for the writes in front of a script (`replication.preparation`).

A result depends only on the keyspace and on the entry, never on the settings of a node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Any

from ironkv.commands.admin.follow import read_only
from ironkv.commands.bulk import RUN_MIN, runs
from ironkv.commands.scripting.effects import EffectsFailed
from ironkv.commands.table import Handler, check_failed, logged_handler
from ironkv.errors import CommandError, Fault
from ironkv.keyspace import encoding_limits
from ironkv.keyspace.keyspace import Keyspace
from ironkv.resp.replies import Reply

log = logging.getLogger(__name__)


def no_deferred_replies(item: Any) -> Reply:
    """Raise Fault: a decoded entry holds only commands and indexes of databases."""
    raise Fault(f"an entry holds a {type(item).__name__} where a command belongs: upgrade this node")


class Application:
    """Application of one entry to a keyspace, whose time must be that of the entry."""

    __slots__ = ("_find_handler", "_follows", "_keyspace", "_now_ms", "failed_effects", "failures", "replies")

    def __init__(self, keyspace: Keyspace, handlers: Mapping[bytes, Handler], stamp_ms: int) -> None:
        self._keyspace = keyspace
        self._follows = follows = keyspace.migration is not None
        """Whether clients' writes are refused. The state in front of the entry decides for all of it."""
        self._find_handler = read_only(handlers) if follows else handlers.get
        self._now_ms = stamp_ms if follows else keyspace.stamp_ms
        self.replies: list[Reply] = []
        """Replies so far, one for each item that is not the index of a database."""
        self.failures = 0
        """Number of commands that returned an error."""
        self.failed_effects = 0
        """Number of effects that have failed, although they had succeeded on the leader's draft."""

    def apply(self, items: list[Any], answer: Callable[[Any], Reply] = no_deferred_replies) -> None:
        """Apply items in order, beginning in database 0. Raises Fault.

        The leader may have put other items between the writes, such as reads that must see them
        (`replication.proposals`). `answer` computes the replies to those.
        """
        keyspace, find_handler, now_ms = self._keyspace, self._find_handler, self._now_ms
        database, replies = keyspace.database(0), self.replies
        append = replies.append
        keyspace.applying, encoding_limits.active = True, keyspace.encoding_limits
        try:
            for calls, together in runs(items) if len(items) >= RUN_MIN else [(items, None)]:
                if together is not None and keyspace.listener is None and not self._follows:
                    try:
                        replies += together(database, calls)
                        continue
                    except CommandError:
                        pass  # nothing was changed: run each command alone, so that each gets its own reply
                    except Exception as error:  # partly applied, and replicas may differ
                        raise self._fault(error) from error
                for item in calls:
                    try:
                        if type(item) is list:
                            append((find_handler(item[0]) or logged_handler(item))(database, item, now_ms))
                        elif type(item) is int:
                            database = keyspace.database(item)
                        else:
                            append(answer(item))
                    except Exception as error:
                        append(self._failed(item, error))
        finally:
            keyspace.applying, encoding_limits.active = False, encoding_limits.DEFAULT

    def _failed(self, item: Any, error: Exception) -> Reply:
        """Return the reply to an item that has raised an exception. Raises Fault if the node must stop."""
        if isinstance(error, Fault):
            raise error
        if isinstance(error, EffectsFailed):
            self.failed_effects += error.count
            return None  # no client gets a reply from a suspect state
        if isinstance(error, MemoryError | RecursionError) or type(item) is not list:
            raise self._fault(error) from error  # other replicas may have succeeded
        if isinstance(error, CommandError):
            check_failed(item)
            self.failures += 1
            return error.with_traceback(None)  # the traceback refers to the replies: a cycle
        # Code and state are the same on every replica, so all of them get this error.
        log.error("entry %d: %r failed", self._keyspace.applied_index, item[0], exc_info=error)
        return CommandError("ERR internal error, see the node's log")

    def _fault(self, error: Exception) -> Fault:
        return Fault(f"entry {self._keyspace.applied_index} could not be applied: {error!r}")
