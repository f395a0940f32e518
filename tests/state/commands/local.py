"""IronKV without a node: command table, checks and handlers on a keyspace, with a clock that tests set."""

from functools import partial

from ironkv.errors import CommandError
from ironkv.resp.replies import NULL_ARRAY, OK, Reply, encode
from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.arguments import database_index
from ironkv.state.commands.command_info import listed
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.scripting.redis_call import Context
from ironkv.state.commands.table import Command, Handler, Route, find
from ironkv.state.keyspace.keyspace import Database, ExpiryNotLogged, Keyspace
from ironkv.state.tables import feature_level
from tests import recording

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
        self.index = self.writes = 0
        self.context = Context()
        """Context of the last command. All commands share its Lua state."""
        self.now_ms = now_ms
        """Clock in milliseconds. None means the time of Redis."""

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
        now_ms = recording.now_ms() if self.now_ms is None else self.now_ms
        self.context = Context(lua=self.context.lua)
        row = find(args)
        if row.check is not None:
            row.check(args)
        if row.route is Route.LOCAL:
            return STAND_INS.get(row.name, row.handler)(self, args)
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
        self.keyspace.applying = True
        try:
            return self._handler(row)(self.db, args, self.keyspace.stamp_ms)
        except CommandError as error:
            if str(error).startswith(MALFORMED):
                raise AssertionError(f"{args} must not have come as far as the log") from error
            raise
        finally:
            assert args == before, "a handler must not change what was logged"
            self.keyspace.applying = False
            self.pack()

    def pack(self) -> None:
        """Pack small collections after two writes of three, so that commands meet both forms."""
        self.writes += 1
        if self.writes % 3:
            self.keyspace.pack_oldest()


def _select(local: Local, args: list[bytes]) -> Reply:
    local.index = database_index(args[1])
    return OK


def _function_stats(local: Local, args: list[bytes]) -> Reply:
    libraries = local.keyspace.tables.libraries
    counts = {b"libraries_count": len(libraries), b"functions_count": libraries.functions}
    return {b"running_script": None, b"engines": {b"LUA": counts}}


STAND_INS: dict[str, Handler] = {
    "SELECT": _select,
    "FUNCTION|STATS": _function_stats,
    "COMMAND|LIST": lambda local, args: listed(args),
}
"""Handlers for commands that a feature serves on a node."""
