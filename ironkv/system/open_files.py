"""Open files: divides the process's file descriptors, so that clients cannot take those of Raft and the disk.

The kernel always hands out the lowest free descriptor. So a port that closes every accepted connection with a
descriptor among the highest N leaves N for others, in whatever state its own connections are:

    lowest    clients, connections with other shards, the node's permanent files, and everything below
              while descriptors are free
              HTTP: probes and metrics
              connections that other nodes have dialled
    highest   files that the node opens itself, and connections that it dials
"""

from __future__ import annotations

import contextlib
import os
import resource
from typing import Final

PEER_PORT_LEAVES: Final = 32
HTTP_PORT_LEAVES: Final = PEER_PORT_LEAVES + 112
CLIENT_PORT_LEAVES: Final = HTTP_PORT_LEAVES + 48
"""Descriptors at the top that the connections of each port must not use."""
PERMANENT_FILES: Final = 64
"""Descriptors of the journal, the ports, the event loops and the links to peers. Three nodes need 47 each."""
OWN_FILES: Final = CLIENT_PORT_LEAVES + PERMANENT_FILES
"""Descriptors that do not count for `maxclients`."""


def raise_open_files_limit(wanted: int) -> int:
    """Raise the limit on open files for `wanted` clients. Return how many clients the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    files = wanted + OWN_FILES
    if soft == resource.RLIM_INFINITY or files <= soft:
        return wanted
    if hard != resource.RLIM_INFINITY:
        files = min(files, hard)
    while files > soft:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (files, hard))
            soft = files
        except (OSError, ValueError):  # macOS has a maximum below its hard limit
            files -= 16
    return min(wanted, clients_within(soft))


def clients_within(limit: int) -> int:
    """Return how many clients a limit on open files allows."""
    # Unlike the reserves, the permanent files do not shrink with the limit.
    return max(1, _without(CLIENT_PORT_LEAVES, limit) - PERMANENT_FILES)


def descriptor_ceiling(leaves: int) -> int:
    """Return the lowest descriptor that a port must not use if it must leave `leaves` for others."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return 1 << 31 if soft == resource.RLIM_INFINITY else _without(leaves, soft)


def _without(reserved: int, limit: int) -> int:
    """Return `limit` without a reserve. Reserves shrink in proportion, to half of the limit at most."""
    return limit - min(reserved, reserved * limit // (2 * OWN_FILES))


def unreserved() -> int:
    """Return an upper bound of the number of free descriptors below the reserves."""
    with contextlib.suppress(OSError):
        lowest_free = os.open(os.devnull, os.O_RDONLY)
        os.close(lowest_free)
        return descriptor_ceiling(CLIENT_PORT_LEAVES) - lowest_free
    return 0


def strangers_allowed(usual: int) -> int:
    """Return how many idle or unidentified connections a port may keep, `usual` if descriptors are plenty.

    Otherwise they could fill the port's share, and keep out the next probe or peer.
    """
    if unreserved() > 0:
        return usual
    # Those of the HTTP port and of the peer port lie in the share of HTTP. A third of it stays free.
    share = descriptor_ceiling(HTTP_PORT_LEAVES) - descriptor_ceiling(CLIENT_PORT_LEAVES)
    return max(1, min(usual, share // 3))
