"""Deferred replies: answers that wait for earlier writes, or for an event."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from ironkv.commands.costs.meter import Limits, check_read
from ironkv.commands.reply_future import ReplyFuture, WouldBlock
from ironkv.commands.table import LOCAL, Command
from ironkv.errors import CommandError
from ironkv.keyspace.keyspace import Keyspace
from ironkv.replication.deferred_reply import DeferredReply
from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.server.replica import Replica

if TYPE_CHECKING:
    from ironkv.replication.batch import Batch
    from ironkv.server.client_state import ClientState
if TYPE_CHECKING:
    from ironkv.replication.proposals import Proposals
    from ironkv.server.client_state import ClientState


class FutureReceiver:
    """Receiver of a batch's reply that passes it to the future `future`.

    Implements `replication.deferred_reply.ReplyReceiver`.
    """

    def __init__(self, connection: ClientState) -> None:
        self.connection = connection
        self.future = ReplyFuture()
        self.batch: Batch | None = None
        self.pending = 0

    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)
        self.connection.batch = self.batch  # WAIT needs the entry's index
        self.future.resolve(replies[0])


log = logging.getLogger(__name__)


def internal_error(row: Command, error: BaseException) -> CommandError:
    """Log an internal error and return the reply for the client."""
    log.error("command %s failed", row.lower_name, exc_info=error)
    return CommandError("ERR internal error, see the node's log")


class DeferredReplies:
    """Deferred replies: answers reads and local commands that follow a client's own writes in a batch."""

    def __init__(self, server: Replica, proposals: Proposals, keyspace: Keyspace, limits: Limits) -> None:
        self._limits = limits
        self._server = server
        self._proposals = proposals
        self._keyspace = keyspace

    def answer(self, deferred: DeferredReply, applied: bool) -> Reply:
        """Return a deferred reply. `applied` is False if the writes before it were not applied."""
        row = deferred.row
        if row is None:
            return deferred.args
        if not applied and row.route is not LOCAL:
            return self._server.no_quorum()
        keyspace = self._keyspace
        try:
            if row.route is LOCAL:
                return row.handler(deferred.owner, deferred.args)
            database = keyspace.database(deferred.database)
            check_read(self._limits, row, database, deferred.args)
            return row.timed(database, deferred.args, keyspace.now_ms)
        except CommandError as error:
            row.usage.failed += 1
            return error
        except WouldBlock:
            return NULL_ARRAY
        except Exception as error:
            return internal_error(row, error)

    def read_after_expiry(self, connection: ClientState, row: Command, args: list[Any]) -> None:
        """Answer a read on the leader that found an expired key, once an entry has logged the expiry."""
        self._proposals.defer_with_tick(DeferredReply(connection, row, args, connection.db_index))
        self._server.wake()
