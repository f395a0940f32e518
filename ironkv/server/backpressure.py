"""Backpressure on writes: stops reading from a client that has too many unacknowledged writes.

The leader puts the writes of all clients into shared log entries, and an entry takes longer to commit the
larger it is. So one client's bulk load would delay the small writes of all other clients. To prevent that, a
client may have 1 MiB of unacknowledged requests while it is the only writer, but only 32 KiB while other
clients write too. Above its limit, the server stops reading the client's socket until replies have been sent.
The setting `limits.max_proposal_bytes` also limits the sum for all clients.
"""

from typing import Final

from ironkv.replication.group import Group
from ironkv.server.client import PENDING_MAX, Client

SOLE_WRITER_BYTES: Final = 1 << 20
"""Unacknowledged bytes at which the server stops reading from a client that is the only writer."""
SHARED_WRITER_BYTES: Final = 32 << 10
"""Unacknowledged bytes at which the server stops reading a client while others write."""
CHUNK_MAX: Final = 128 << 10
"""Maximum bytes of one client's queued requests that run in one go while other clients write.

One read from the socket may return twice as much. A larger queue runs in slices of `SHARED_WRITER_BYTES`, so
that other clients get a turn in between.
"""
TURN_S: Final = 1.0
"""Seconds for which the node assumes several writers, after two different clients have written in a row."""


class Backpressure:
    """Back-pressure on the writes of all clients of this node."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._limits = group.settings.limits
        self._in_flight = group.proposals.in_flight
        self.stopped_clients: dict[Client, None] = {}
        """Clients that `limits.max_proposal_bytes` has stopped."""
        self._writer = 0
        """Id of the client that has written last."""
        self._turn_s = -TURN_S
        """Time of the last change of `_writer`, in seconds."""

    def add(self, client: Client, size: int) -> None:
        """Count `size` bytes of a client's requests that have just joined a batch."""
        assert client.batch is not None
        client.batch.bytes += size  # as `Proposals.count_bytes`, without a call
        self._in_flight.bytes += size
        if client.pending > PENDING_MAX:
            client.pause_reading("pending")
        if self._in_flight.bytes > self._limits.max_proposal_bytes:
            client.pause_reading("proposals")
            self.stopped_clients[client] = None
        client.pending_bytes += size
        if client.id != self._writer:
            if self._writer:
                self._turn_s = self._group.cron.now_s
            self._writer = client.id
        if client.pending_bytes > SHARED_WRITER_BYTES and client.pending_bytes > self._bound():
            client.pause_reading("weight")

    def share_of(self, client: Client) -> int:
        """Return how many of a client's queued requests may run now, or 0 for no limit.

        While other clients write too, only about 32 KiB of requests run at a time. If that leaves requests in
        the queue, this method also stops reading from the client's socket. The remaining requests run after
        the client's replies have next been sent.
        """
        count = max(1, client.queued * SHARED_WRITER_BYTES // client.queue_bytes)
        if count >= client.queued or not self._has_other_writers():
            return 0
        client.pause_reading("pending")
        client.schedule_flush()
        self._group.wake()
        return count

    def _has_other_writers(self) -> bool:
        return self._group.cron.now_s - self._turn_s <= TURN_S

    def _bound(self) -> int:
        return SHARED_WRITER_BYTES if self._has_other_writers() else SOLE_WRITER_BYTES

    def may_resume(self, client: Client) -> bool:
        """Return whether enough of the client's writes are acknowledged to read its socket again."""
        return client.pending_bytes <= self._bound() // 2

    def release(self) -> None:
        """Resume the clients that `limits.max_proposal_bytes` has stopped, once half of it is free."""
        if self._in_flight.bytes <= self._limits.max_proposal_bytes // 2:
            stopped_clients = self.stopped_clients
            self.stopped_clients = {}
            for client in stopped_clients:
                client.resume_reading("proposals")

    def leave(self, client: Client) -> None:
        """Forget a disconnected client, so that the next client to write counts as the only writer."""
        self.stopped_clients.pop(client, None)
        if client.id == self._writer:
            self._writer = 0
