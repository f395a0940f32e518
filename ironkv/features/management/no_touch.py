"""CLIENT NO-TOUCH: eviction ignores that a client has used keys."""

from ironkv.server.client import Client
from ironkv.server.server import Server
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.table import Args, Command


class NoTouch(Gate):
    """Gate that runs each request with the access records paused. It must be the last gate."""

    def __init__(self, server: Server) -> None:
        self._keyspace = server.group.keyspace
        self._executors = server.loop.executors

    @property
    def flags(self) -> str:
        return "T"

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        return self._run_unrecorded

    def _run_unrecorded(self, client: Client, command: Command, args: Args) -> bool:
        records = [database.accesses for database in self._keyspace.used() if database.accesses is not None]
        for accesses in records:
            accesses.paused = True
        try:
            return self._executors[command.name](client, command, args)
        finally:
            for accesses in records:
                accesses.paused = False
