"""A cluster in memory into which a file is imported."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import ErrorReply
from ironkv.errors import CommandError
from ironkv.resp.replies import Status
from tests.state.commands.local import Local


class Nodes:
    """A cluster whose `faults` decide what happens to each command: a function per command, or None."""

    def __init__(self) -> None:
        self.local = Local(now_ms=1_700_000_000_000)
        self.faults: Callable[[], str] = lambda: ""
        self.connections = 0
        self.writes = 0
        self.term = 1
        self.aborts_restore = False

    def execute(self, command: Sequence[bytes]) -> Any:
        if self.aborts_restore and command[0] == b"RESTORE":
            return ErrorReply("ERR write aborted after 500 ms, the limit set by limits.max_write_work_ms")
        reply = self.local.reply([bytes(word) for word in command])
        self.writes += command[0] == b"RESTORE"
        if isinstance(reply, CommandError):
            return ErrorReply(str(reply))
        return reply.text.decode() if isinstance(reply, Status) else reply


class Connection:
    """Implements the part of `admin.client.connection.Client` that an import uses."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def call(self, *words: Any) -> Any:
        if words == ("RAFT", "STATUS"):
            members = [{b"id": b"n2", b"host": b"other", b"port": 2}]
            return {
                b"cluster": b"shop", b"role": b"leader", b"leader": b"n2", b"term": self._nodes.term,
                b"members": members,
            }  # fmt: skip
        self._nodes.local.index = words[1]
        return "OK"

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[Any]:
        replies = []
        for command in commands:
            fault = self._nodes.faults()
            if fault == "lost before":
                raise ConnectionResetError(fault)
            if fault == "busy":
                replies.append(ErrorReply("BUSY Redis is busy running a script."))
                continue
            if fault == "not leader":
                replies.append(ErrorReply("NOTLEADER the leader is n2 at other:2"))
                continue
            replies.append(self._nodes.execute(command))
            if fault == "lost after":
                raise ConnectionResetError(fault)
            if fault == "unknown":
                replies[-1] = ErrorReply("UNKNOWN leadership moved while this write was in flight")
        return replies

    def set_timeout(self, seconds: float) -> None:
        pass

    def close(self) -> None:
        pass


@dataclass(frozen=True, slots=True)
class FakeAccess(Access):
    nodes: Any = None

    def connect(self, host: str = "", port: int = 0, name: str = "", timeout: float = 10.0) -> Any:
        self.nodes.connections += 1
        if self.nodes.faults() == "down":
            raise Unreachable("down")
        return Connection(self.nodes)
