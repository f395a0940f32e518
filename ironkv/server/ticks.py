"""Ticks on request: a follower has the leader log its time, so that an expiry may be shown to a client.

A follower reads at the time that the leader sent with the read index. If a deadline lies between the time of
the state and that time, the key is no longer alive, but it may not be reported as expired either: the clock
of the next leader could be behind (docs/decisions/0004-two-times.md). So the read waits for an entry with a
later timestamp. A leader of an earlier version ignores the request, and logs its own tick within a second.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from ironkv.keyspace.expiry import BUCKET_MS
from ironkv.keyspace.keyspace import Keyspace
from ironkv.server.forwarding.messages import TICK

if TYPE_CHECKING:
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch


@dataclass(slots=True)
class WaitingRead:
    """Read that waits for a tick. It is the first request in its client's backlog."""

    time_ms: int
    """Cluster time of the read."""
    gives_up_ms: float
    """Time of the steady clock at which the read fails."""
    requests: int = 1
    """Number of requests in the backlog that its ReadIndex round covers."""


class Ticks:
    """Reads of this node that wait for a tick, and requests of other nodes for one."""

    def __init__(self, dispatch: Dispatch, keyspace: Keyspace) -> None:
        self._dispatch = dispatch
        self._keyspace = keyspace
        self.waiting: dict[ClientState, WaitingRead] = {}
        self._asked_ms = 0
        """Cluster time of the last request for a tick."""
        self._released_at = 0
        """Applied index at the last call of `release`."""

    def wait(self, connection: ClientState) -> None:
        """Suspend a client until the time of the current read is logged.

        The caller must put the request back into the backlog.
        """
        server, time_ms = self._dispatch.server, self._keyspace.now_ms
        connection.suspended = True
        self.waiting[connection] = WaitingRead(time_ms, server.steady_ms() + server.timeout_ms + BUCKET_MS)
        if time_ms != self._asked_ms:
            self._ask(time_ms)

    def postpones(self, connection: ClientState) -> bool:
        """Call `wait` if a read on a follower may meet an expiry that is not logged. Return whether it waits.

        This is for transactions and scripts, which cannot simply begin again when they meet one.
        """
        if self._dispatch.server.leading or self._is_logged(self._keyspace.now_ms):
            return False
        self.wait(connection)
        return True

    def _is_logged(self, time_ms: int) -> bool:
        """Return whether every expiry up to this time is certainly logged."""
        return time_ms <= self._keyspace.stamp_ms or not self._keyspace.may_have_unlogged_expiry(time_ms)

    def release(self) -> None:
        """Run the reads whose time is logged now."""
        if self._released_at == self._keyspace.applied_index:
            return
        self._released_at = self._keyspace.applied_index
        for connection, read in [*self.waiting.items()]:
            if self._is_logged(read.time_ms) and connection in self.waiting:
                del self.waiting[connection]
                # It keeps its time, because a later one could need the next tick, and so on.
                self._dispatch.suspensions.granted(connection, read.requests, read.time_ms)

    def check(self) -> None:
        """Repeat the request, which may be lost, and fail reads that have waited for too long.

        Also ask for a tick when a key in a client's cache has expired, because only that invalidates it.
        """
        dispatch, now = self._dispatch, self._dispatch.server.steady_ms()
        for connection, read in [*self.waiting.items()]:
            if now >= read.gives_up_ms:
                del self.waiting[connection]
                dispatch.suspensions.reject(connection, read.requests)
                dispatch.server.wake()
        if self.waiting:
            self._ask(max(read.time_ms for read in self.waiting.values()))
        elif dispatch.tracking.clients:
            time_ms = dispatch.server.leader_time_ms()
            if dispatch.tracking.first_deadline_ms <= time_ms and not self._is_logged(time_ms):
                self._ask(time_ms)

    def _ask(self, time_ms: int) -> None:
        server = self._dispatch.server
        self._asked_ms = time_ms
        if server.leading:
            self.on_request(time_ms)
        elif (leader := server.leader_to_ask()) is not None and server.is_connected(leader):
            server.forward(leader, [TICK, time_ms])

    def on_request(self, time_ms: int) -> None:
        """Log a tick if this node leads, unless the state has reached `time_ms`."""
        if self._dispatch.server.leading and not self._is_logged(time_ms):
            self._dispatch.server.append_tick()
