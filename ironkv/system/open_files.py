"""Open files: reserves file descriptors, so that a flood of clients cannot starve Raft and the disk.

The kernel always hands out the lowest free descriptor, so a new connection only gets a high descriptor number
when few descriptors are left. Each listening port therefore has a ceiling, and immediately closes a new
connection whose descriptor is at or above it. The descriptors above the ceiling are the *reserve* for more
important uses:

    port                        leaves free   for
    client port                         192   the HTTP port, and everything below
    HTTP (probes and metrics)           144   the peer port, and everything below
    peer port                            32   the node's own files and outgoing connections

With a low `ulimit -n`, all reserves shrink in proportion.
"""

import contextlib
import os
import resource
from typing import Final

PEER_PORT_LEAVES: Final = 32
HTTP_PORT_LEAVES: Final = PEER_PORT_LEAVES + 112
CLIENT_PORT_LEAVES: Final = HTTP_PORT_LEAVES + 48
"""Number of the highest descriptors that each port's connections must leave free."""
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
        except OSError, ValueError:  # macOS has a maximum below its hard limit
            files -= 16
    return min(wanted, clients_within(soft))


def clients_within(limit: int) -> int:
    """Return how many clients a limit on open files allows."""
    # Unlike the reserves, the permanent files do not shrink with the limit.
    return max(1, _without(CLIENT_PORT_LEAVES, limit) - PERMANENT_FILES)


def descriptor_ceiling(leaves: int) -> int:
    """Return the lowest descriptor number that a port must reject, to leave `leaves` descriptors free."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return 1 << 31 if soft == resource.RLIM_INFINITY else _without(leaves, soft)


def _without(reserved: int, limit: int) -> int:
    """Return `limit` minus a reserve. With a low limit, reserves shrink so that they take at most half."""
    return limit - min(reserved, reserved * limit // (2 * OWN_FILES))


def unreserved() -> int:
    """Return an upper bound of the number of free descriptors below the reserves."""
    with contextlib.suppress(OSError):
        lowest_free = os.open(os.devnull, os.O_RDONLY)
        os.close(lowest_free)
        return descriptor_ceiling(CLIENT_PORT_LEAVES) - lowest_free
    return 0


def strangers_allowed(usual: int) -> int:
    """Return how many idle or unauthenticated connections the HTTP port or the peer port may keep open.

    `usual` is the port's normal limit, and is returned while descriptors are plentiful. Once only reserved
    descriptors are left, the result may be lower, but is at least 1. Without the lower limit, such
    connections could use up a reserve, and lock out the next health probe or peer.
    """
    if unreserved() > 0:
        return usual
    # Those of the HTTP port and of the peer port lie in the share of HTTP. A third of it stays free.
    share = descriptor_ceiling(HTTP_PORT_LEAVES) - descriptor_ceiling(CLIENT_PORT_LEAVES)
    return max(1, min(usual, share // 3))
