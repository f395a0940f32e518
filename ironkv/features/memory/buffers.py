"""Buffers: the memory of a node that does not count against `limits.maxmemory`.

Evicting keys would not free it, so it has bounds of its own (docs/reference/limits.md). Redis treats its
buffers for replicas and for the append-only file in the same way.
"""

from __future__ import annotations

from itertools import compress
from sys import getrefcount, getsizeof
from typing import Final

from ironkv.replication.group import Group
from ironkv.server.clients import Clients

TAIL_MAX: Final = 1 << 20
"""Size in bytes up to which the journal's tail stays in memory: freeing it costs an LMDB transaction."""
_UNSHARED: Final = 2
"""References to an element that only its list holds, including that of `map`."""


def log_bytes(group: Group) -> int:
    """Return the bytes of writes on their way into the log, and of the log's caches."""
    if group.loading:
        return group.persistence.journal.memory_bytes
    unsent = sum(link.unsent for link in group.links.view())
    cached = group.driver.core.tail_bytes + group.persistence.journal.memory_bytes
    return group.proposals.in_flight.bytes + unsent + cached


def drop_log_caches(group: Group) -> bool:
    """Free the caches of the log. Return True if the journal's thread has yet to free a part."""
    group.driver.core.drop_tail()
    if is_large := group.persistence.journal.memory_bytes > TAIL_MAX:
        group.persistence.writer.release_tail()
    return is_large


def client_bytes(clients: Clients) -> int:
    """Return the bytes of the clients' requests that have not run yet, and of their unsent replies."""
    return sum(
        sum(client.buffer_sizes())
        - sum(map(len, client.out))
        + _copied_bytes(client.out)
        + client.queue_bytes
        + sum(state.memory for state in client.states)
        for client in clients.all
    )


def _copied_bytes(pieces: list[bytes]) -> int:
    """Return the memory that is freed when these pieces of replies have been sent.

    A piece may be a stored value itself, or a view of one, and that value is data. But most replies with many
    elements consist of copies, to which nothing else refers.
    """
    if not pieces:
        return 0
    is_copy = [count == _UNSHARED for count in map(getrefcount, pieces)]
    return getsizeof(pieces) + sum(map(getsizeof, compress(pieces, is_copy)))
