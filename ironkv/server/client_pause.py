"""CLIENT PAUSE: suspends all requests of clients, or only writes, for a while.

Writes also wait during a leadership transfer, as with Redis's FAILOVER.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ironkv.commands.scripting.fcall import cannot_write
from ironkv.commands.table import TABLE, WRITE, Args, Command

if TYPE_CHECKING:
    from ironkv.resp.parser import Request
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch


class ClientPause:
    """Current pause and the connections that wait for its end."""

    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch
        self.all = False
        """True if every request waits."""
        self.writes = False
        """True if every write waits."""
        self._ends_ms = self._held_ms = 0.0
        """End of CLIENT PAUSE, and latest end of the wait for the next leader (steady clock, in ms)."""
        self._waiting: dict[ClientState, None] = {}

    def begin(self, timeout_ms: int, *, writes_only: bool) -> None:
        """Start a pause. It never shortens or weakens the current one. A timeout of 0 ends the pause."""
        if not timeout_ms:
            self._end()
            return
        now = self._dispatch.server.steady_ms()
        self._ends_ms = max(self._ends_ms, now + timeout_ms)
        self.all |= not writes_only
        self._hold_writes(self._ends_ms - now)

    @property
    def holding(self) -> bool:
        """Return whether writes wait for the next leader."""
        return self._held_ms > 0

    def pause_for_transfer(self, timeout_ms: float) -> None:
        """Suspend writes until `release`, for at most `timeout_ms`."""
        self._held_ms = self._dispatch.server.steady_ms() + timeout_ms
        self._hold_writes(timeout_ms)

    def _hold_writes(self, timeout_ms: float) -> None:
        self.writes = True
        self._dispatch.is_plain = False
        self._dispatch.server.call_later(timeout_ms / 1000, self._may_be_over)

    def release(self) -> None:
        """End the wait for the next leader. CLIENT PAUSE may still hold writes."""
        self._held_ms = 0.0
        if self.writes and self._ends_ms <= self._dispatch.server.steady_ms():
            self._end()

    def _may_be_over(self) -> None:
        if not self.writes:
            return
        server = self._dispatch.server
        left_ms = max(self._ends_ms, self._held_ms) - server.steady_ms()
        if left_ms <= 0:
            self._end()
        else:  # a shorter pause has ended, or the timer used another clock and fired early
            server.call_later(max(left_ms, 1.0) / 1000, self._may_be_over)

    def _end(self) -> None:
        self.all = self.writes = False
        self._ends_ms = self._held_ms = 0.0
        waiting, self._waiting = self._waiting, {}
        for connection in waiting:
            connection.suspended = False
            self._dispatch.schedule_flush(connection)
        self._dispatch.server.wake()

    def up_to_held(self, connection: ClientState, requests: list[Request]) -> list[Request]:
        """Return the requests before the first that `may_replicate`, and put the rest into the backlog.

        Commands that are queued in a transaction wait with its EXEC.
        """
        for place, args in enumerate(requests):
            row = TABLE.get(args[0]) or TABLE.get(args[0].upper())
            if row is None or row.name == "MULTI":
                break
            if row.may_replicate:
                if not place:
                    self.wait(connection)
                connection.backlog.extendleft(reversed(requests[place:]))
                return requests[:place]
        return requests

    def delays(self, row: Command, args: Args) -> bool:
        """Return whether a command waits while writes are paused.

        CLIENT PAUSE delays only commands that may change keys. A first EVAL of a read-only script is logged,
        but only because it changes the script cache.
        """
        if row.route is not WRITE:
            return row.may_replicate
        if row.runs_lua and not self.holding:
            return not cannot_write(self._dispatch.node.keyspace, row, args)
        return self.holding or "write" in row.flags

    def wait(self, connection: ClientState) -> None:
        """Suspend a connection until the end of the pause."""
        connection.suspended = True
        self._waiting[connection] = None

    def holds(self, connection: ClientState) -> bool:
        return connection in self._waiting

    def leave(self, connection: ClientState) -> None:
        self._waiting.pop(connection, None)
