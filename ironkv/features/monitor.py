"""MONITOR: shows clients the requests of all other clients."""

from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.server.states import State
from ironkv.state.commands.admin.slowlog import without_secrets
from ironkv.state.commands.table import Args, find
from ironkv.state.keyspace.keyspace import DATABASES
from ironkv.system import clock

_ESCAPES: Final = {
    **{code: f"\\x{code:02x}" for code in (*range(32), *range(127, 256))},
    ord("\\"): "\\\\", ord('"'): '\\"', 10: "\\n", 13: "\\r", 9: "\\t", 7: "\\a", 8: "\\b",
}  # fmt: skip
"""Escape sequences of Redis's `sdscatrepr`."""
_DATABASE_INDEXES: Final = {b"%d" % index: index for index in range(DATABASES)}
"""Index of the database for each valid argument of SELECT."""


class Monitoring(State):
    """State of a client after MONITOR."""

    listens = True

    def __init__(self, monitors: Monitors) -> None:
        self._monitors = monitors

    def on_leave(self, client: Client) -> None:
        self._monitors.remove(client)


class Monitors(Feature):
    """The clients that have sent MONITOR. They see requests on arrival, before the requests run."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.clients: dict[Client, None] = {}

    @serves("MONITOR")
    def monitor(self, client: Client, args: Args) -> Reply:
        """Show the commands of this node's clients as they arrive, without administrative commands."""
        if client.in_exec:
            raise CommandError("ERR MONITOR isn't allowed for DENY BLOCKING client")
        if not self.clients:
            self.server.loop.filters.insert(0, self._show_requests)
        self.clients[client] = None
        client.enter(Monitoring(self))
        return OK

    def remove(self, client: Client) -> None:
        del self.clients[client]
        if not self.clients:
            self.server.loop.filters.remove(self._show_requests)

    def _show_requests(self, sender: Client, requests: list[Args], size: int) -> list[Args]:
        now = clock.wall_s()
        database = sender.db_index
        lines: list[str] = []
        heard = None
        """Number of lines that a client sees of its own requests. RESET stops its MONITOR."""
        for args in requests:
            name = args[0].upper()
            if name == b"RESET" and heard is None:
                heard = len(lines)
            if name == b"SELECT" and len(args) == 2:  # the line shows the new database
                database = _DATABASE_INDEXES.get(args[1], database)
            if _is_shown(args):
                lines.append(_line(now, database, sender.address, args))
        for listener in [*self.clients]:
            self._show(listener, lines[:heard] if listener is sender else lines, its_own=listener is sender)
        self.group.wake()
        return requests

    def show_script(self, database: int, args: Args) -> None:
        """Show a command that a script calls. The node that received the EVAL has already shown that."""
        if _is_shown(args):
            lines = [_line(clock.wall_s(), database, "lua", args)]
            for listener in [*self.clients]:
                self._show(listener, lines)

    def _show(self, listener: Client, lines: list[str], *, its_own: bool = False) -> None:
        if lines:
            listener.push("".join(lines).encode(), after_reply=its_own)
            listener.enforce_output_limit()


def _line(now_s: float, database: int, address: str, args: Args) -> str:
    return f"+{now_s:.6f} [{database} {address}] {_quoted(args)}\r\n"


def _is_shown(args: Args) -> bool:
    """Return whether MONITOR shows a request.

    Unknown and administrative commands are hidden. EVAL and its relatives are always shown, whatever their
    command flags say, so that a script appears before the commands that it calls.
    """
    try:
        command = find(args)
    except CommandError:
        return False
    return not command.flags & {"admin", "skip_monitor"} or command.runs_lua


def _quoted(args: Args) -> str:
    return " ".join(f'"{arg.decode("latin-1").translate(_ESCAPES)}"' for arg in without_secrets(args))
