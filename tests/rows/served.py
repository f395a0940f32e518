"""Requests through the loop of a node, beside blocked, tracked, watching and restricted clients."""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import cycle
from pathlib import Path
from typing import Final

from ironkv.admin.client.connection import encode
from ironkv.errors import MACHINE_IS_FULL
from ironkv.state.commands.table import WRITE, Args, Command
from tests.rows import data
from tests.rows.requests import LIBRARY
from tests.support.virtual_cluster import Client, Maker, clusters

TRIED_BYTES: Final = 16 << 20
"""Room that the node has for one write."""

LOGIN: Final = [b"AUTH", b"restricted", b"secret"]
RESTRICTED: Final = "ACL SETUSER restricted on >secret +@all -keys ~[a-n]* ~s* ~tiny %R~x* &[^x]* (+get ~*)"
_KEYS: Final = " ".join(["new", *data.ALL_KEYS])
BYSTANDERS: Final = (
    ["BLPOP jobs new 0"],
    ["BZPOPMIN jobs new 0"],
    ["BLMOVE new list LEFT RIGHT 0"],
    ["XREAD BLOCK 0 STREAMS stream new $ $"],
    ["XREADGROUP GROUP g carol BLOCK 0 STREAMS stream >"],
    [f"WATCH {_KEYS}"],
    ["HELLO 3", "CLIENT TRACKING ON", f"EXISTS {_KEYS}"],
    ["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX s PREFIX n"],
    ["PSUBSCRIBE __key*:new 1*", "SUBSCRIBE 1"],
)
"""What the other clients have sent."""

Way = Callable[[Args], tuple[list[Args], list[Args]]]
"""Request -> the requests that prepare a client, and those that carry the request."""
_TRACKED: Final = [[b"HELLO", b"3"], LOGIN, [b"CLIENT", b"TRACKING", b"ON"]]
_CALL: Final = b"return redis.pcall(unpack(ARGV))"
WAYS: Final[dict[str, Way]] = {
    "alone": lambda args: ([], [args]),
    "of a restricted, tracked client": lambda args: (_TRACKED, [args]),
    "in a transaction": lambda args: ([LOGIN, [b"WATCH", b"new"]], [[b"MULTI"], args, [b"EXEC"]]),
    "behind a write": lambda args: ([], [[b"EVAL", b"return 1", b"0"], [b"SET", b"number", b"5"], args]),
    "in a script": lambda args: ([LOGIN], [[b"EVAL", _CALL, b"0", *args]]),
    "in a pipeline": lambda args: ([], [args] * 4),
}


class Errors(logging.Handler):
    """The exceptions that a node has caught and logged. Each is a failure, although the node goes on."""

    def __init__(self) -> None:
        super().__init__()
        self.caught: list[BaseException] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and record.exc_info[1] is not None:
            self.caught.append(record.exc_info[1])


@contextmanager
def serving(path: Path) -> Iterator[Served]:
    """Run a node in virtual time. Its files are in memory, or in `path`."""
    errors = Errors()
    logging.getLogger().addHandler(errors)
    try:
        for make_cluster in clusters(path):
            yield Served(make_cluster, errors)
    finally:
        logging.getLogger().removeHandler(errors)


class Served:
    """A single node, which gets the requests of one row after the other."""

    def __init__(self, make_cluster: Maker, errors: Errors) -> None:
        self._make_cluster = make_cluster
        self._errors = errors
        self._ways = cycle(WAYS)
        self._bystanders: list[Client] = []
        self._boot()

    def _boot(self) -> None:
        self._cluster = self._make_cluster(1).boot()
        self._node = self._cluster.elect()
        # A short request may pad a string to 512 MB, which would only make the test slow.
        self._node.server.admission.fits = lambda cost, promised=0: cost.memory + cost.scratch < TRIED_BYTES  # type: ignore[method-assign]
        self._node.server.admission.before_rerun = lambda *_, **__: MACHINE_IS_FULL  # type: ignore[method-assign]
        self._is_changed = True
        self._bystanders = []

    def prepare(self, row: Command) -> None:
        """Restore the values and the other clients, unless the previous row cannot have changed them."""
        self._ways = cycle(WAYS)
        if self._is_changed:
            self._restore()
        self._is_changed = row.route is WRITE or "admin" in row.flags
        if "search" in row.acl_categories:
            self._create_indexes()

    def _create_indexes(self) -> None:
        client = self._node.client()
        client.raw(b"".join(map(encode, data.search_writes(data.SMALL))))
        self._cluster.advance(100)
        assert not [reply for reply in client.take() if str(reply).startswith("-")]
        client.vanish()

    def _restore(self) -> None:
        for client in self._bystanders:
            client.vanish()
        client = self._node.client()
        client.send("CONFIG SET notify-keyspace-events KA", RESTRICTED, f"DEL {_KEYS}")
        client.raw(_writes())
        self._cluster.advance(60)
        assert not [reply for reply in client.take() if str(reply).startswith("-")]
        self._bystanders = [client, *(self._node.client().send(*lines) for lines in BYSTANDERS)]
        self._cluster.settle()

    def serve(self, args: Args) -> None:
        """Send a request in the next way. Raises what the node has raised."""
        self._send(*WAYS[next(self._ways)](args))

    def _send(self, first: list[Args], carriers: list[Args]) -> None:
        """Send requests as a new client."""
        client = self._node.client()
        for args in first:
            client.raw(encode(args))
        self._cluster.settle()
        wire = b"".join(map(encode, carriers))
        client.raw(wire)
        self._cluster.settle()
        for _ in carriers:  # each may leave the event loop, and would then delay the requests that follow
            if self._node.features.scripts.running is not None:
                self._cluster.advance(self._node.script_ms + 1)
        client.vanish()
        self._cluster.settle()
        for error in self._errors.caught:
            self._errors.caught.clear()
            raise error
        assert b"ERR internal error" not in client.transport.sent

    def finish(self, row: Command) -> None:
        """Assert that the node still serves. An administrator may have stopped that: then use a new node."""
        self._cluster.advance(60)
        assert not self._node.faults
        assert not self._errors.caught
        client = self._node.client()
        for name in self._node.keyspace.tables.indexes.definitions:  # other rows would pay for their slices
            client.call(b"FT.DROPINDEX", name)
        replies = client.ask("SET number 5", "PING")
        if replies != [b"OK", b"PONG"] or self._node.stopping:
            assert "admin" in row.flags, f"after {row.name}, the node answers {replies}"
            self._cluster.crash(self._node.id)
            self._boot()
        client.vanish()


@cache
def _writes() -> bytes:
    return b"".join(map(encode, [*data.writes(data.SMALL, 0), [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]]))
