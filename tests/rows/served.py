"""Requests through the loop of a node, beside blocked, tracked, watching and restricted clients."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from itertools import cycle
from pathlib import Path
from time import thread_time_ns
from typing import Any, Final

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import MACHINE_IS_FULL
from ironkv.resp import replies
from ironkv.state.commands.costs import meter
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import WRITE, Args, Command
from tests.node.virtual import Client, Maker, clusters
from tests.rows import data, limits
from tests.rows.direct import runs_alone
from tests.rows.limits import NO_EXCESS, RUN_MAX_NS, Excess, allowed_ns, confirmed
from tests.rows.requests import LIBRARY

REQUEST_NS: Final = 500_000
WORD_NS: Final = 5_000
BYTE_NS: Final = 10
"""Work of the node around a command: for its entry and its other clients, to parse, check and log it."""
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
        with pytest.MonkeyPatch.context() as patch:
            for make_cluster in clusters(path):
                yield Served(make_cluster, errors, patch)
    finally:
        logging.getLogger().removeHandler(errors)


class Served:
    """A single node, which gets the requests of one row after the other."""

    def __init__(self, make_cluster: Maker, errors: Errors, patch: pytest.MonkeyPatch) -> None:
        self._make_cluster = make_cluster
        self._errors = errors
        self.stopwatch_ns: Callable[[], int] = thread_time_ns
        self._ways = cycle(WAYS)
        self._way_of: dict[tuple[bytes, ...], str] = {}
        """Way of each request of the current row. A request that is measured again takes the same way."""
        self._bystanders: list[Client] = []
        self._handler_ns: dict[str, int] = {}
        """Time of the last call of each LOCAL handler, with the encoding of its reply."""
        self._declared_ns = 0
        """Estimate that this handler has made itself, because it depends on the node's state."""
        patch.setattr("ironkv.features.pubsub.pubsub.check_local", self._declare)
        self._boot()

    def _boot(self) -> None:
        self._cluster = self._make_cluster(1).boot()
        self._node = self._cluster.elect()
        handlers = self._node.server.loop.handlers
        handlers.update({name: self._timed(name, handler) for name, handler in handlers.items()})
        # A short request may pad a string to 512 MB, which would only make the test slow.
        self._node.server.admission.fits = lambda cost, promised=0: cost.memory + cost.scratch < TRIED_BYTES  # type: ignore[method-assign]
        self._node.server.admission.before_rerun = lambda *_, **__: MACHINE_IS_FULL  # type: ignore[method-assign]
        self._is_changed = True
        self._bystanders = []

    def _declare(self, work_ns: int, limit_ms: int) -> None:
        self._declared_ns = work_ns
        meter.check_local(work_ns, limit_ms)

    def _timed(self, name: str, handler: Callable[..., Any]) -> Callable[..., Any]:
        def timed(*arguments: Any) -> Any:
            began = self.stopwatch_ns()
            try:
                reply = handler(*arguments)
                if not isinstance(reply, ReplyFuture):
                    replies.encode(reply, 3)
                return reply
            finally:
                self._handler_ns[name] = self.stopwatch_ns() - began

        return timed

    def prepare(self, row: Command) -> None:
        """Restore the values and the other clients, unless the previous row cannot have changed them."""
        self._ways = cycle(WAYS)
        self._way_of.clear()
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

    def serve(self, row: Command, args: Args) -> None:
        """Send a request in the next way. Raises what the node has raised."""
        way = next(self._ways)
        if limits.estimate(row, self._node.keyspace.database(0), args).work <= RUN_MAX_NS:
            self._send(*WAYS[way](args))

    def excess(self, row: Command, args: Args, above: float) -> Excess:
        """Send a request in the next way, and return its excess in time. Raises what the node has raised."""
        way = self._way_of.setdefault(tuple(args), next(self._ways))
        estimate_ns = limits.estimate(row, self._node.keyspace.database(0), args).work
        if estimate_ns > RUN_MAX_NS:
            return NO_EXCESS
        first, carriers = WAYS[way](args)
        around_ns = REQUEST_NS + WORD_NS * len(args) + BYTE_NS * sum(map(len, args))

        def run() -> tuple[int, int]:
            self._declared_ns = 0
            took_ns, reply_bytes = self._send(first, carriers)
            own_ns = estimate_ns + self._declared_ns
            whole = took_ns, allowed_ns(len(carriers) * (own_ns + around_ns) + reply_bytes)
            handler = self._handler_ns.get(row.name, 0), allowed_ns(own_ns)
            return max(whole, handler, key=lambda pair: pair[0] / pair[1])

        if (row.deletes and not runs_alone(row)) or (row.route is WRITE and row.needs_trial(args)):
            run()
            return NO_EXCESS
        return confirmed(run, f"{way}, it", args, above)

    def _send(self, first: list[Args], carriers: list[Args]) -> tuple[int, int]:
        """Send requests as a new client. Return the nanoseconds of the node, and the bytes of the replies."""
        client = self._node.client()
        for args in first:
            client.raw(encode(args))
        self._cluster.settle()
        wire = b"".join(map(encode, carriers))
        self._handler_ns.clear()
        limits.forget_caches()
        began = self.stopwatch_ns()
        client.raw(wire)
        self._cluster.settle()
        took_ns = self.stopwatch_ns() - began
        for _ in carriers:  # each may leave the event loop, and would then delay the requests that follow
            if self._node.features.scripts.running is not None:
                self._cluster.advance(self._node.script_ms + 1)
        client.vanish()
        self._cluster.settle()
        for error in self._errors.caught:
            self._errors.caught.clear()
            raise error
        assert b"ERR internal error" not in client.transport.sent
        return took_ns, len(client.transport.sent)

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
