"""Buffers: the memory of a node that does not count against `limits.maxmemory`.

Evicting keys would not free it, so it has bounds of its own (docs/guides/limits.md). Redis treats its
buffers for replicas and for the append-only file in the same way.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ironkv.node.replica import LocalReplica


def log_bytes(replica: LocalReplica) -> int:
    """Return the bytes of writes on their way into the log, and of the log's caches."""
    if replica.loading:
        return replica.persistence.journal.memory_bytes
    unsent = sum(link.unsent for link in replica.links.view())
    cached = replica.driver.core.tail_bytes + replica.persistence.journal.memory_bytes
    return replica.proposals.bytes + unsent + cached


def client_bytes(replica: LocalReplica) -> int:
    """Return the bytes of the clients' requests that have not run yet, and of their sockets' buffers.

    Replies that are not in such a buffer yet are left out, because they refer to the values of keys.
    """
    return sum(
        sum(client.buffer_sizes()) - sum(map(len, client.out)) + client.backlog_bytes + client.queued_bytes
        for client in replica.dispatch.connections.values()
    )
