"""Buffers: measures the memory of the log and of clients, which does not count against `limits.maxmemory`.

Evicting keys would not free these buffers, so they have separate limits (docs/reference/limits.md). Redis
excludes the buffers for replicas and for the append-only file in the same way.
"""

from __future__ import annotations

from itertools import compress
from sys import getrefcount, getsizeof
from typing import Final

from ironkv.replication.group import Group
from ironkv.server.clients import Clients

TAIL_MAX: Final = 1 << 20
"""Bytes of recent journal entries that always stay cached, because freeing them costs an LMDB transaction."""
_UNSHARED: Final = 2
"""Reference count of an object that only one list holds, as seen by `map(getrefcount, ...)`."""


def log_bytes(group: Group) -> int:
    """Return the bytes of the writes that are being replicated, and of the caches of log and snapshots."""
    if group.loading:
        return group.persistence.journal.memory_bytes
    unsent = sum(link.unsent for link in group.links.view())
    cached = group.driver.core.tail_bytes + group.persistence.journal.memory_bytes
    return group.proposals.in_flight.bytes + unsent + cached + group.persistence.snapshots.memory_bytes


def drop_log_caches(group: Group) -> bool:
    """Free the caches of the log. Return True if the journal's thread will free some of them only later."""
    group.driver.core.drop_tail()
    if is_large := group.persistence.journal.memory_bytes > TAIL_MAX:
        group.persistence.writer.release_tail()
    return is_large


def client_bytes(clients: Clients) -> int:
    """Return the bytes of the clients' requests that have not run yet, unsent replies and spare buffers."""
    return sum(
        sum(client.buffer_sizes())
        - sum(map(len, client.out))
        + _copied_bytes(client.out)
        + client.spare_buffer_bytes()
        + client.queue_bytes
        + sum(state.memory for state in client.states)
        for client in clients.all
    )


def _copied_bytes(pieces: list[bytes]) -> int:
    """Return the bytes that will be freed once these pieces of replies have been sent.

    The reply to a GET of a large value refers to the stored value itself, or to a view of it. That value is
    data, and must not be counted as a buffer. Most other pieces are copies, which we recognize because
    nothing but the list refers to them.
    """
    if not pieces:
        return 0
    is_copy = [count == _UNSHARED for count in map(getrefcount, pieces)]
    return getsizeof(pieces) + sum(map(getsizeof, compress(pieces, is_copy)))
