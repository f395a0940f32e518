"""Router: a small client of Redis Cluster that never repeats a write of unknown outcome.

Unlike `ClusterClient`, it keeps a connection to each shard, and divides a pipeline among them by slot.
"""

import contextlib
import random
import socket
import time
from collections.abc import Sequence
from functools import cache
from itertools import count
from typing import Any, Final, Self

import hiredis

from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.cli.__main__ import main
from ironkv.state.slots import SLOTS, slot_of

UNKNOWN: Final = object()
"""Reply of a command that may or may not have happened."""
PATIENCE_S: Final = 300.0
_MORE: Final = object()

Command = Sequence[Any]
"""Words of a command. The second one is its key."""


class Router:
    """Connections to the nodes at these ports, and to all that they name."""

    def __init__(self, ports: Sequence[int]) -> None:
        self._seeds = ports
        self._ports = [ports[0]] * SLOTS
        self._sockets: dict[int, socket.socket] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for each in self._sockets.values():
            each.close()

    def run(self, commands: Sequence[Command]) -> list[Any]:
        """Return the replies. A command is sent again only after a reply which says that it did nothing."""
        replies: list[Any] = [None] * len(commands)
        slots = [slot_of(each[1]) for each in commands]
        waiting = list(range(len(commands)))
        deadline = time.monotonic() + PATIENCE_S
        while waiting:
            assert time.monotonic() < deadline, replies[waiting[0]]
            by_port: dict[int, list[int]] = {}
            for position in waiting:
                by_port.setdefault(self._ports[slots[position]], []).append(position)
            waiting = []
            must_rest = False
            for port, positions in by_port.items():
                other = random.choice(self._seeds)
                for position, reply in zip(
                    positions, self._ask(port, [commands[i] for i in positions]), strict=True
                ):
                    replies[position] = reply
                    if type(reply) is not hiredis.ReplyError:
                        continue
                    code, _, rest = str(reply).partition(" ")
                    if code == "UNKNOWN":
                        replies[position] = UNKNOWN
                        continue
                    outcome = outcome_of(ErrorReply(str(reply)))
                    assert outcome is Outcome.NOTHING_DONE, (commands[position], reply)
                    self._ports[slots[position]] = int(rest.rpartition(":")[2]) if code == "MOVED" else other
                    waiting.append(position)
                    must_rest |= code != "MOVED"
            if must_rest:
                time.sleep(0.05)
        return replies

    def _ask(self, port: int, commands: Sequence[Command]) -> list[Any]:
        if port not in self._sockets:
            try:
                self._sockets[port] = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
            except OSError:
                return [hiredis.ReplyError("CLUSTERDOWN no connection")] * len(commands)
            self._sockets[port].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = self._sockets[port]
        reader = hiredis.Reader(notEnoughData=_MORE)
        replies = list[Any]()
        with contextlib.suppress(ConnectionError):
            connection.sendall(b"".join([hiredis.pack_command(tuple(each)) for each in commands]))
            while len(replies) < len(commands) and (data := connection.recv(1 << 18)):
                reader.feed(data)
                replies += iter(reader.gets, _MORE)
        if len(replies) < len(commands):
            self._sockets.pop(port).close()
        return replies + [UNKNOWN] * (len(commands) - len(replies))


@cache
def _tags() -> dict[int, bytes]:
    tags: dict[int, bytes] = {}
    for number in count():
        tags.setdefault(slot_of(b"%d" % number), b"{%d}" % number)
        if len(tags) == SLOTS:
            break
    return tags


def tag_of(slot: int) -> bytes:
    """Return a hash tag, with its braces, that puts a key into this slot."""
    return _tags()[slot]


def ironkv(*words: object) -> None:
    """Run a command line of `ironkv` in this process. It must succeed."""
    assert main([*map(str, words)]) == 0, words
