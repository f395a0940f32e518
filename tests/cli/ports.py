"""Ports for `ironkv cluster start --port`, which needs consecutive ones, and others 2000 above them."""

from __future__ import annotations

import atexit
import random
import socket

from ironkv.admin.local.nodes import HTTP_ABOVE
from ironkv.admin.local.processes import port_is_free

BLOCK = 20
LOWEST = 12_000
"""First port. The blocks and their HTTP ports are below those of `free_ports` and of outgoing connections."""


def port_for_a_cluster() -> int:
    """Return the first port for up to nine nodes. The port below it stays bound, as a lock on the block."""
    blocks = range(LOWEST, LOWEST + HTTP_ABOVE, BLOCK)
    for first in random.SystemRandom().sample(blocks, len(blocks)):
        try:
            lock = socket.create_server(("127.0.0.1", first))
        except OSError:
            continue
        atexit.register(lock.close)
        if all(port_is_free("127.0.0.1", port) for port in range(first + 1, first + BLOCK)):
            return first + 1
    raise RuntimeError("no block of ports is free")
