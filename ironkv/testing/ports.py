"""Free ports for nodes that must find their port again after a restart."""

import atexit
import contextlib
import os
import random
import socket
from collections import deque

LOWEST_PORT = 15_000
PORTS_IN_A_BLOCK = 300
_ports: deque[int] = deque()
_locks: list[socket.socket] = []


def free_ports(count: int) -> list[int]:
    """Return `count` free TCP ports, which stay available while a test restarts the node that uses them.

    Each test process reserves its own block of ports, so parallel test runs do not take each other's ports.
    The blocks lie below the range that the system uses for outgoing connections. Raises RuntimeError if too
    few ports are free.
    """
    chosen: list[int] = []
    with contextlib.ExitStack() as sockets:
        for _ in range(2 * PORTS_IN_A_BLOCK):
            if not _ports:
                _reserve_block()
            port = _ports.popleft()
            _ports.append(port)  # reuse the ports in turn, the most recent ones last
            probe = sockets.enter_context(socket.socket())
            with contextlib.suppress(OSError):
                probe.bind(("127.0.0.1", port))
                chosen.append(port)
            if len(chosen) == count:
                return chosen
    raise RuntimeError(f"cannot find {count} free ports between {min(_ports)} and {max(_ports)}")


def _reserve_block() -> None:
    """Reserve a block of ports by keeping the block's first port bound until this process exits.

    Other test processes skip a block whose first port is taken. If all blocks are taken, fall back to ports
    that the system chooses. Another process may then get such a port while its node is stopped.
    """
    blocks = list(range(LOWEST_PORT, 32_600, PORTS_IN_A_BLOCK))
    random.SystemRandom().shuffle(blocks)
    for first in blocks:
        lock = socket.socket()
        try:
            lock.bind(("127.0.0.1", first))
        except OSError:
            lock.close()
        else:
            _locks.append(lock)
            _ports.extend(range(first + 1, first + PORTS_IN_A_BLOCK))
            return
    with contextlib.ExitStack() as sockets:
        for _ in range(PORTS_IN_A_BLOCK // 3):
            _ports.append(sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1])


def _forget_block() -> None:
    """Give up the reserved ports: when this process exits, or in a fork, whose parent keeps them."""
    _ports.clear()
    while _locks:
        _locks.pop().close()


os.register_at_fork(after_in_child=_forget_block)
atexit.register(_forget_block)
