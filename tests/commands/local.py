"""IronKV without a node: command table, checks and handlers on a keyspace, with a clock that tests set."""

from __future__ import annotations

import time
from functools import partial
from types import SimpleNamespace

from ironkv.commands import hashes  # noqa: F401  (importing fills the table)
from ironkv.commands.arguments import database_index
from ironkv.commands.geo import geo, geo_search  # noqa: F401  (importing fills the table)
from ironkv.commands.keys import dump_restore, expire, keys, object_info, scan, sort  # noqa: F401  (importing fills the table)
from ironkv.commands.lists import list_elements, lists  # noqa: F401  (importing fills the table)
from ironkv.commands.reply_future import WouldBlock
from ironkv.commands.scripting import eval  # noqa: F401  (importing fills the table)
from ironkv.commands.scripting.redis_call import Context
from ironkv.commands.sets import set_operations, sets  # noqa: F401  (importing fills the table)
from ironkv.commands.sorted_sets import set_operations as sorted_set_operations  # noqa: F401  (importing fills the table)
from ironkv.commands.streams import stream_claims, stream_groups, stream_info, stream_reads, streams  # noqa: F401  (importing fills the table)
from ironkv.commands.strings import bitfields, bitmaps, hyperloglog, increments, lcs, strings  # noqa: F401  (importing fills the table)
from ironkv.commands.table import TABLE, Command, Handler, Route, find
from ironkv.errors import CommandError
from ironkv.keyspace import feature_level
from ironkv.keyspace.keyspace import Database, ExpiryNotLogged, Keyspace
from ironkv.resp.replies import NULL_ARRAY, OK, Reply, encode

MALFORMED = (
    "ERR syntax error",
    "ERR wrong number of arguments",
    "ERR Unsupported option",
    "ERR NX and XX, GT or LT",
    "ERR GT and LT",
    "ERR DB index",
    "ERR invalid first DB index",
    "ERR invalid second DB index",
    "ERR offset is out of range",
    "ERR decrement would overflow",
    "ERR value is out of range, must be positive",
    "ERR value is NaN or Infinity",
)
"""Errors that a command's check finds without the state. So the handler never raises them."""


class Local:
    """Connection to its own keyspace."""

    def __init__(self, now_ms: int | None = None) -> None:
        self.keyspace = Keyspace()
        self.keyspace.feature_level = feature_level.LEVEL
        self.index = 0
        self.now_ms = now_ms
        """Clock in milliseconds. None means the real clock."""

    @property
    def db(self) -> Database:
        return self.keyspace.database(self.index)

    def ask(self, args: list[bytes], proto: int = 2) -> bytes:
        """Return the bytes of the reply to a command."""
        return encode(self.reply(args), proto)

    def reply(self, args: list[bytes]) -> Reply:
        """Return the reply to a command, or its error."""
        try:
            return self._run(args)
        except CommandError as error:
            return error

    def do(self, text: str) -> Reply:
        """Return the reply to a command in one line."""
        return self.reply(text.encode().split())

    def _run(self, args: list[bytes]) -> Reply:
        now_ms = time.time_ns() // 1_000_000 if self.now_ms is None else self.now_ms
        self.context = Context()
        stand_in = STAND_INS.get(args[0].upper())
        known = TABLE.get(args[0].upper())
        if stand_in is not None and (known is None or known.route is Route.LOCAL):
            return stand_in(self, args)
        row = find(args)
        if row.check is not None:
            row.check(args)
        if row.route is Route.LOCAL:  # FUNCTION STATS also needs the node
            node = SimpleNamespace(running_script=None, keyspace=self.keyspace)
            return row.handler(SimpleNamespace(node=node), args)
        if row.route is Route.WRITE:
            self.keyspace.advance(now_ms)
            return self._apply(row, args)
        self.keyspace.now_ms = max(now_ms, self.keyspace.stamp_ms)
        try:
            return self._handler(row)(self.db, args, self.keyspace.now_ms)
        except ExpiryNotLogged:
            self.keyspace.advance(now_ms)  # a node does this by logging a tick
            return self._handler(row)(self.db, args, self.keyspace.stamp_ms)
        except WouldBlock:  # this connection cannot block
            return NULL_ARRAY

    def _handler(self, row: Command) -> Handler:
        takes_context = row.runs_lua or row.runs_on_leader
        return partial(row.handler, context=self.context) if takes_context else row.handler

    def _apply(self, row: Command, args: list[bytes]) -> Reply:
        before = list(args)
        try:
            return self._handler(row)(self.db, args, self.keyspace.stamp_ms)
        except CommandError as error:
            if str(error).startswith(MALFORMED):
                raise AssertionError(f"{args} must not have come as far as the log") from error
            raise
        finally:
            assert args == before, "a handler must not change what was logged"


def _select(local: Local, args: list[bytes]) -> Reply:
    if len(args) != 2:
        raise CommandError("ERR wrong number of arguments for 'select' command")
    local.index = database_index(args[1])
    return OK


STAND_INS = {b"SELECT": _select}
"""Commands that need more than a keyspace."""
