"""Ports for `ironkv cluster start --port`, which needs consecutive ones, and others at fixed offsets."""

import atexit
import random
import socket

from ironkv.admin.local.nodes import HTTP_ABOVE
from ironkv.admin.local.processes import port_is_free
from ironkv.cli.local.ports import PROXY_ABOVE, ClusterPorts, choose_ports
from ironkv.testing.ports import LOWEST_PORT

BLOCK = 20
LOWEST = LOWEST_PORT - HTTP_ABOVE - PROXY_ABOVE
"""First port. The ports of nodes, of proxies and of HTTP have a range each, below those of `free_ports`.

In a shared range, a test could take the port of another test's node while that node is stopped.
"""


def port_for_a_cluster() -> int:
    """Return the first port for up to nine nodes. The port below it stays bound, as a lock on the block."""
    blocks = range(LOWEST, LOWEST + PROXY_ABOVE, BLOCK)
    for first in random.SystemRandom().sample(blocks, len(blocks)):
        try:
            lock = socket.create_server(("127.0.0.1", first))
        except OSError:
            continue
        atexit.register(lock.close)
        ports = range(first + 1, first + BLOCK)
        offsets = (0, PROXY_ABOVE, HTTP_ABOVE)
        if all(port_is_free("127.0.0.1", port + offset) for port in ports for offset in offsets):
            return first + 1
    raise RuntimeError("no block of ports is free")


def ports_from(first: int, node_count: int) -> ClusterPorts:
    """Return the ports of a cluster for which the user has given only --port."""
    return choose_ports(node_count, first, None, None)
