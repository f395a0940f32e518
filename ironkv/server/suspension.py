"""Suspended connections, which wait for a ReadIndex round or a pending reply (`ReplyFuture`).

Their new requests join the backlog, which runs when the wait ends.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.table import READ, Args, find
from ironkv.errors import CommandError
from ironkv.resp.replies import Reply

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch


class Suspensions:
    """Suspensions: stops connections and resumes them."""

    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch

    def for_read(self, connection: ClientState) -> None:
        connection.suspended = True
        self._dispatch.reads.wait(connection)
        self._dispatch.server.wake()

    def granted(self, connection: ClientState, requests: int, time_ms: int) -> None:
        """Run the first `requests` of the backlog, for which the state is known to be current.

        `time_ms` is a time that the leader's clock has shown since they arrived.
        """
        dispatch, backlog = self._dispatch, connection.backlog
        connection.suspended = False
        if connection.forwarded is not None:
            connection.forwarded.reads_until = None
        waiting = len(backlog)
        ready = [backlog.popleft() for _ in range(min(requests, waiting))]
        size = connection.backlog_bytes * len(ready) // max(1, waiting)
        connection.backlog_bytes -= size
        keyspace = dispatch.node.keyspace
        keyspace.now_ms = max(time_ms, keyspace.stamp_ms)
        dispatch.run_weighed(connection, ready, size, readable=True)
        if connection in dispatch.ticks.waiting:
            dispatch.ticks.waiting[connection].requests = len(backlog) - (waiting - len(ready))
        dispatch.schedule_flush(connection)

    def denied(self, connection: ClientState, requests: int) -> None:
        """Handle a failed ReadIndex round, for which the first `requests` of the backlog have waited."""
        if self._dispatch.forwarding is None or not self._dispatch.forwarding.asks_again(connection):
            self.reject(connection, requests)

    def reject(self, connection: ClientState, requests: int) -> None:
        """Reject the reads at the head of the backlog, at most `requests`."""
        backlog = connection.backlog
        connection.suspended = False
        error = self._dispatch.server.no_quorum()
        while requests and backlog and _is_read(backlog[0]):
            requests -= 1
            if backlog.popleft()[0].upper() == b"EXEC":
                self._dispatch.transactions.discard(connection)
            connection.answer(error)
        self._dispatch.schedule_flush(connection)

    def until_resolved(self, connection: ClientState, future: ReplyFuture) -> None:
        def arrived(reply: Reply) -> None:
            connection.suspended = False
            connection.future = None
            if not connection.lost:
                connection.answer(reply)
                self._dispatch.schedule_flush(connection)
                self._dispatch.server.wake()

        connection.suspended = True
        connection.future = future
        future.then(arrived)

    def resume(self, connection: ClientState) -> None:
        """Run the whole backlog, because nothing blocks it any more."""
        requests = list(connection.backlog)
        connection.backlog.clear()
        size, connection.backlog_bytes = connection.backlog_bytes, 0
        self._dispatch.run_weighed(connection, requests, size)
        self._dispatch.schedule_flush(connection)
        self._dispatch.server.wake()


def _is_read(args: Args) -> bool:
    """Return whether a request may have to wait until the state is known to be current."""
    try:
        row = find(args)
        return row.route is READ or row.needs_current_state
    except CommandError:
        return False
